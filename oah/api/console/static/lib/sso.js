// Single sign-on. The flow's secret and the page to return to stay in this tab while it visits the identity provider.
import { request, token } from "./api.js";
import { replaceToken } from "./auth.js";

const FLOW = "oah.sso";

const call = async (method, path, body) => (await request(method, path, { body, secret: "" })).json();

export const describeSso = () => call("GET", "sso");

/**
 * Leave for the provider. `options` may name a `workspace`, or the `terminal_code` of `oah login --sso`.
 * With `choose_account`, the provider asks for the account even if one is signed in there.
 * The browser returns to `page`, which is the current one by default.
 * @param {{workspace?: string, terminal_code?: string, choose_account?: boolean, page?: string}} [options]
 */
export async function startSso({ choose_account = false, page = location.hash, ...options } = {}) {
  const return_to = new URL(`./${page}`, location.href).href;
  const { url, secret } = await call("POST", "sso/start", { return_to, choose_account });
  sessionStorage.setItem(FLOW, JSON.stringify({ ...options, secret, return_to }));
  location.assign(url);
}

/** If the provider has sent the browser back, restore the page's address, sign in and return the person's name. */
export async function finishSso() {
  const { state, code, error, error_description } = Object.fromEntries(new URLSearchParams(location.search));
  if (!state) return undefined;
  const flow = JSON.parse(sessionStorage.getItem(FLOW));
  sessionStorage.removeItem(FLOW);
  history.replaceState(null, "", flow?.return_to ?? "./");
  if (!flow && token.get()) return undefined; // The back button has led through the provider again.
  if (!flow) throw new Error("This sign-in was started in another tab. Sign in again.");
  const hint = error === "invalid_scope" ? " (hint: set OAH_OIDC__SCOPES to the scopes that OAH's client has)" : "";
  if (!code) throw new Error(`The identity provider refused the sign-in: ${error_description ?? error}${hint}`);
  const result = await call("POST", "sso/finish", { ...flow, state, code });
  if (result.token) await replaceToken(result.token, { workspaces: result.workspaces });
  return result.person;
}

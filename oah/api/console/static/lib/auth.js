// Signing in and out. Scopes only decide which controls appear; the API enforces them.
import { apiUrl, get, remove, request, token } from "./api.js";

const CONTEXT = "oah.context";
const TAB_USER = "oah.user";

let current = { actor: "", name: "", workspace_id: null, scopes: [], workspaces: [] };

export const can = (scope) => current.scopes.includes(scope);
export const identity = () => current;
export const workspaces = () => current.workspaces;
export const workspaceName = (id) => current.workspaces.find((each) => each.id === id)?.name ?? id;
export const findWorkspace = (text) => current.workspaces.find(({ id, name }) => text === id || text === name);

/** Say which workspace a page or a form is about, if the user has several. */
export const inWorkspace = (id = "default") => current.workspaces.length > 1 && `In the workspace ${workspaceName(id)}.`;

/** Keep what a sign-in has said: a person's `workspaces`, or the `project` and `agents` of `oah console`. */
const remember = (context) => localStorage.setItem(CONTEXT, JSON.stringify(context));
export const remembered = () => JSON.parse(localStorage.getItem(CONTEXT)) ?? {};

/** Operators and observers start at the overview, except on their project's own server. */
export const firstPage = () => (remembered().project || (can("run") && !can("operate")) ? "home" : "overview");

export async function loadIdentity() {
  current = { ...(await get("identity")), workspaces: (await get("workspaces")).items };
  // The tab holds unsent prompts, which the next person must not get.
  if (sessionStorage.getItem(TAB_USER) !== current.actor) sessionStorage.clear();
  sessionStorage.setItem(TAB_USER, current.actor);
  return current;
}

/** Store the token of a new sign-in, and end the sign-in that it replaces. */
export async function replaceToken(secret, context) {
  const replaced = token.get();
  remember(context);
  token.set(secret);
  // The replaced sign-in may have ended already.
  if (replaced) await request("DELETE", apiUrl("logins/current"), { secret: replaced }).catch(() => {});
}

export async function redeemCode(code, context = {}) {
  const response = await request("POST", "login", { body: { code }, secret: "" });
  await replaceToken((await response.json()).token, context);
}

/** Exchange an API key for a browser token, so that the key itself is never stored. */
export async function signIn(key) {
  if (!/^[!-~]+$/.test(key)) throw new Error("This is not an API key. Keys start with oahk_.");
  const response = await request("POST", apiUrl("logins"), { secret: key });
  await redeemCode((await response.json()).code);
}

/** End the sign-in on the server. If that fails, the token stays, so that the user can try again. */
export async function signOut() {
  await remove("logins/current").catch((error) => {
    if (error.status !== 401) throw error;
  });
  token.clear();
  remember({});
  sessionStorage.clear();
  location.reload();
}

// Signing in and out. Scopes only decide which controls appear; the API enforces them.
import { apiUrl, get, remove, request, token } from "./api.js";

const CONTEXT = "oah.context";

let current = { actor: "", name: "", scopes: [], workspaces: [] };

export const can = (scope) => current.scopes.includes(scope);
export const identity = () => current;
export const workspaces = () => current.workspaces;
export const workspaceName = (id) => current.workspaces.find((each) => each.id === id)?.name ?? id;

/** Keep what a sign-in has said: a person's `workspaces`, or the `project` and `agents` of `oah console`. */
export const remember = (context) => localStorage.setItem(CONTEXT, JSON.stringify(context));
export const remembered = () => JSON.parse(localStorage.getItem(CONTEXT)) ?? {};

/** Operators and observers start at the overview, except on their project's own server. */
export const firstPage = () => (remembered().project || (can("run") && !can("operate")) ? "home" : "overview");

export async function loadIdentity() {
  current = { ...(await get("identity")), workspaces: (await get("workspaces")).items };
  return current;
}

export async function redeemCode(code, context = {}) {
  const response = await request("POST", "login", { body: { code }, secret: "" });
  remember(context);
  token.set((await response.json()).token);
}

/** Exchange an API key for a browser token, so that the key itself is never stored. */
export async function signIn(key) {
  if (!/^[!-~]+$/.test(key)) throw new Error("This is not an API key. Keys start with oahk_.");
  const response = await request("POST", apiUrl("logins"), { secret: key });
  await redeemCode((await response.json()).code);
}

export async function signOut() {
  try {
    await remove("logins/current");
  } finally {
    token.clear();
    remember({});
    sessionStorage.clear();
    location.reload();
  }
}

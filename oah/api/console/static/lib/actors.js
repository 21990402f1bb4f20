// Names of the API keys and people who have started runs and sessions.
import { can, identity } from "./auth.js";
import { actorName, keyName } from "./format.js";
import { useApi } from "./hooks.js";

/** Return an actor's name. Only an administrator can read the names of other API keys. */
export function useActorName(actor) {
  const isKey = Boolean(actor?.startsWith("key:"));
  const keys = useApi(isKey && can("admin") && "keys", {}, 0).data?.items ?? [];
  const own = isKey && actor === identity().actor && identity().name;
  return keyName(actor, keys) || own || actorName(actor);
}

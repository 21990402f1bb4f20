// Name the API keys and people who have acted, and find them by those names.
import { can, identity } from "./auth.js";
import { actorName, findActor } from "./format.js";
import { useApi } from "./hooks.js";

/**
 * Return `name` for an actor, and `resolve` for a list's parameters, whose `actor` may be such a name.
 *
 * The names of other API keys need the `manage` scope. A person's sign-in is a key too, but never an actor.
 */
export function useActors() {
  const listed = useApi(can("manage") && "keys", {}, 0).data?.items.filter((key) => !key.sign_in) ?? [];
  const [kind, id] = identity().actor.split(":");
  const isListed = kind !== "key" || listed.some((key) => key.id === id);
  const keys = isListed ? listed : [...listed, { id, name: identity().name }];
  return {
    name: (actor) => actorName(actor, keys),
    resolve: (query) => (query.actor ? { ...query, actor: findActor(query.actor, keys) } : query),
  };
}

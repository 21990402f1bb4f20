// Routes live in the URL fragment, such as #/runs?status=failed, so any path prefix works.
import { encodeQuery } from "./api.js";
import { firstPage } from "./auth.js";

export function currentRoute() {
  const [address, search] = location.hash.slice(2).split("?");
  const path = address || firstPage();
  const [section, id] = path.split("/");
  return { path, section, id: id && encodeURIComponent(id), query: Object.fromEntries(new URLSearchParams(search)) };
}

export const href = (path, query = {}) => [`#/${path}`, encodeQuery(query)].filter(Boolean).join("?");

/** Link to the current page with changed parameters, starting again at the first page of results. */
export function withQuery(changes) {
  const { path, query } = currentRoute();
  return href(path, { ...query, cursor: null, ...changes });
}

export function navigate(target) {
  location.hash = target;
}

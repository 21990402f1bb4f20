// HTTP client. The token travels in a header, so there is no cookie for another site to use.
const TOKEN = "oah.token";

export const token = {
  storageKey: TOKEN,
  get: () => localStorage.getItem(TOKEN),
  set: (value) => localStorage.setItem(TOKEN, value),
  clear: () => localStorage.removeItem(TOKEN),
};

/** A problem document from the API. `status` is 0 if there was no response. */
export class ApiError extends Error {
  constructor(status, problem, retryAfter = null) {
    super(problem.detail ?? `The API responded with status ${status}.`);
    this.status = status;
    this.code = problem.code;
    this.hint = problem.hint;
    this.retryMs = Number(retryAfter) * 1000 || 0;
  }

  get disconnected() {
    return [0, 502, 503, 504].includes(this.status);
  }
}

/** Encode query parameters, leaving out empty ones. */
export const encodeQuery = (query) => String(new URLSearchParams(Object.entries(query).filter(([, value]) => value)));

export function apiUrl(path, query = {}) {
  const url = new URL(`../v1/${path}`, location.href);
  url.search = encodeQuery(query);
  return url;
}

/**
 * Send a request, and throw `ApiError` unless it succeeds. It is repeated while its workspace holds too many others.
 * @param {string} method
 * @param {URL | string} url
 * @param {{body?: object, headers?: object, signal?: AbortSignal, secret?: string, repeats?: number}} [options]
 */
export async function request(
  method,
  url,
  { body, headers, signal = AbortSignal.timeout(60_000), secret = token.get(), repeats = 3 } = {},
) {
  const response = await fetch(url, {
    method,
    body: body && JSON.stringify(body),
    headers: { "content-type": "application/json", ...(secret && { authorization: `Bearer ${secret}` }), ...headers },
    cache: "no-store",
    signal,
  }).catch(() => {
    throw new ApiError(0, { detail: "The API cannot be reached." });
  });
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  const error = new ApiError(response.status, problem, response.headers.get("retry-after"));
  if (error.code === "too_many_held_requests" && repeats > 0) {
    await new Promise((resolve) => setTimeout(resolve, error.retryMs));
    return request(method, url, { body, headers, signal, secret, repeats: repeats - 1 });
  }
  if (error.status === 401 && secret === token.get()) {
    dispatchEvent(new CustomEvent("oah:unauthorized", { detail: secret ? error : null }));
  }
  throw error;
}

/** @type {<Path extends string>(path: Path, query?: object) => Promise<Fetched<Path>>} */
export const get = async (path, query) => (await request("GET", apiUrl(path, query))).json();
export const getText = async (path, query) => (await request("GET", apiUrl(path, query))).text();
export const getBlob = async (path, query) => (await request("GET", apiUrl(path, query))).blob();
export const post = async (path, body = {}, headers) => (await request("POST", apiUrl(path), { body, headers })).json();
export const put = (path, body, query) => request("PUT", apiUrl(path, query), { body });
export const patch = (path, body, query) => request("PATCH", apiUrl(path, query), { body });
export const remove = (path, query) => request("DELETE", apiUrl(path, query));
export const fileRoute = (session, path) =>
  `sessions/${session}/files/${path.split("/").map(encodeURIComponent).join("/")}`;

export function saveFile(blob, name) {
  const href = URL.createObjectURL(blob);
  Object.assign(document.createElement("a"), { href, download: name }).click();
  URL.revokeObjectURL(href);
}

/** Save a response as a file. A plain link could not send the token. */
export const download = async (path, name, query) => saveFile(await getBlob(path, query), name);

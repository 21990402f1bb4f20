// Hooks for loading data and running actions.
import { get } from "./api.js";
import { useEffect, useLayoutEffect, useRef, useState } from "./preact.js";

const POLL_MS = 2500;

export function useWindowEvent(name, listener) {
  // Subscribe once. A listener that a render replaces while an event is being dispatched would miss that event.
  const latest = useRef();
  latest.current = listener;
  useLayoutEffect(() => {
    const forward = (event) => latest.current(event);
    addEventListener(name, forward);
    return () => removeEventListener(name, forward);
  }, [name]);
}

/**
 * Return `{data, error}` from `load`, starting over when `key` changes.
 *
 * While the tab is visible, reloads every `every` ms and after each action. With `every` 0, loads until the API has
 * answered. An error keeps the last data. `inBackground` also polls in a hidden tab. A new `version` loads again,
 * and keeps the data meanwhile.
 * @template Data
 * @param {string} key
 * @param {() => Data} load
 * @returns {Resource<Awaited<Data>>}
 */
export function useResource(key, load, every = POLL_MS, { inBackground = false, version = 0 } = {}) {
  const [state, setState] = useState({});
  useEffect(() => {
    const unmounted = new AbortController();
    let timer, data;
    let latest = 0;

    async function poll() {
      clearTimeout(timer);
      if (document.hidden && data && !inBackground) return;
      const [number, started] = [++latest, performance.now()];
      const { value, error } = await Promise.resolve(load()).then(
        (value) => ({ value, error: undefined }),
        (error) => ({ value: undefined, error }),
      );
      if (unmounted.signal.aborted || number !== latest) return;
      data = value ?? data;
      setState({ key, data, error });
      // Slow requests are repeated less often, which limits the load on a busy server.
      const pause = Math.max(every || POLL_MS, 2 * (performance.now() - started));
      if (every || error?.disconnected) timer = setTimeout(poll, pause);
    }

    if (every) {
      for (const name of ["oah:changed", "visibilitychange"])
        addEventListener(name, poll, { signal: unmounted.signal });
    }
    poll();
    return () => {
      unmounted.abort();
      clearTimeout(timer);
    };
  }, [key, every, version]);
  return state.key === key ? state : {};
}

/**
 * Poll an API route. A falsy path loads nothing.
 * @type {<Path extends string>(path: Path | false, query?: object, every?: number) => Resource<Fetched<Path>>}
 */
export const useApi = (path, query, every) =>
  useResource(JSON.stringify([path, query]), () => (path ? get(path, query) : null), path ? every : 0);

/**
 * Load the page of a list that the URL's parameters select.
 * @type {<Path extends string>(path: Path, query?: object) => Resource<Fetched<Path>>}
 */
export const useList = (path, query) => useApi(path, { limit: 50, ...query, tab: null });

export const useAgent = (name) => useApi("agents", {}, 0).data?.items.find((agent) => agent.name === name);

/** Return `{run, busy, error, result}` for an action. Polled data reloads after it. */
export function useAction(action) {
  const [state, setState] = useState({});
  const running = useRef(false); // A second call can come before the next render.
  async function run(...args) {
    if (running.current) return;
    running.current = true;
    setState({ busy: true });
    try {
      setState({ result: await action(...args) });
    } catch (error) {
      setState({ error });
    }
    running.current = false;
    dispatchEvent(new Event("oah:changed"));
  }
  return { ...state, run };
}

/** Build a submit listener that passes the form's values to `handler`. Those of one-line fields are trimmed. */
export const withValues = (handler) => (event) => {
  event.preventDefault();
  const form = event.currentTarget;
  const trim = ([name, value]) => [name, form.elements.namedItem(name) instanceof HTMLInputElement ? value.trim() : value];
  handler(Object.fromEntries([...new FormData(form)].map(trim)));
};

export function submitOnControlEnter(event) {
  if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) event.target.form.requestSubmit();
}

/** Return `[list, selection]`. The list stands still while rows are selected, so that new rows cannot displace them. */
export function useSelectableList(path, query) {
  const live = useList(path, query);
  const [{ ids, frozen }, setState] = useState({ ids: [] });
  const list = ids.length ? frozen : live;
  const rows = list.data?.items ?? [];
  const select = (ids) => setState({ ids, frozen: list });
  useWindowEvent("hashchange", () => select([]));
  const drop = (id) =>
    setState(({ ids, frozen }) => ({
      ids: ids.filter((each) => each !== id),
      frozen: frozen && { data: { ...frozen.data, items: frozen.data?.items.filter((row) => row.id !== id) ?? [] } },
    }));
  const selection = {
    drop,
    rows: rows.filter((row) => ids.includes(row.id)),
    has: (row) => ids.includes(row.id),
    toggle: ({ id }) => select(ids.includes(id) ? ids.filter((each) => each !== id) : [...ids, id]),
    setAll: (selected) => select(selected ? rows.map((row) => row.id) : []),
  };
  return [list, selection];
}

// Follow a run's event stream. EventSource cannot send the token, so this reads the response itself.
import { apiUrl, request } from "./api.js";
import { useEffect, useState } from "./preact.js";

const RETRY_MS = 2000;

async function* readBatches(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = "", part; !(part = await reader.read()).done;) {
    const lines = (rest + part.value).split("\n");
    rest = lines.pop();
    yield lines.filter((line) => line.startsWith("data:")).map((line) => JSON.parse(line.slice(5)));
  }
}

/** Fold all events of a finished run with `reduce`. */
export async function foldRunEvents(id, reduce, initial) {
  let state = initial;
  for await (const events of readBatches(await request("GET", apiUrl(`runs/${id}/events`))))
    state = events.reduce(reduce, state);
  return state;
}

/**
 * Fold a run's events with `reduce`. A falsy `id` keeps the last state.
 *
 * A hidden tab disconnects, because a browser allows few connections per host.
 */
export function useRunEvents(id, reduce, initial) {
  const [state, setState] = useState(initial);
  useEffect(() => {
    if (!id) return undefined;
    setState(initial);
    let connection, timer, after;
    function disconnect() {
      connection?.abort();
      clearTimeout(timer);
    }
    async function connect() {
      disconnect();
      if (document.hidden) return;
      const { signal } = (connection = new AbortController());
      let pause = RETRY_MS;
      try {
        for await (const events of readBatches(
          await request("GET", apiUrl(`runs/${id}/events`, { after }), { signal }),
        )) {
          after = events.at(-1)?.number ?? after;
          setState((previous) => events.reduce(reduce, previous));
          if (events.some(({ type }) => !/output|step|progress/.test(type))) dispatchEvent(new Event("oah:changed"));
        }
      } catch (error) {
        pause = Math.max(pause, error.retryMs ?? 0); // The shell reports a lost connection.
      }
      if (!signal.aborted) timer = setTimeout(connect, pause);
    }
    addEventListener("visibilitychange", connect);
    connect();
    return () => {
      removeEventListener("visibilitychange", connect);
      disconnect();
    };
  }, [id]);
  return state;
}

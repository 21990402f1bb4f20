// Say when a usage total can be too low. An agent program reports nothing for the end of an attempt that is cut off.
import { get } from "./api.js";
import { useAgent, useResource } from "./hooks.js";

const CUT_OFF = ["worker_lost", "released"];

async function hasCutAttempt(runs) {
  const pages = await Promise.all(runs.map(({ id }) => get(`runs/${id}/attempts`)));
  return pages.some(({ items }) => items.some(({ outcome }) => CUT_OFF.includes(outcome)));
}

/** Return a remark for the usage of these runs of one agent, if it needs one. */
export function useUsageGap(agent, runs) {
  const hasModel = useAgent(agent)?.has_model !== false;
  const repeated = hasModel ? runs.filter(({ attempt, recovery }) => attempt > 1 || recovery) : [];
  const key = repeated.map(({ id, attempt, status }) => `${id} ${attempt} ${status}`).join();
  return useResource(key, () => hasCutAttempt(repeated), 0).data && "an interrupted attempt's usage may be missing";
}

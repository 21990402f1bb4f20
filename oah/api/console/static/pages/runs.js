// The list of runs, with filters and batch actions.
import { Card, PageHeader } from "../components/basics.js";
import { BatchButton, cancelListed, cancelMatching, requeueListed, requeueMatching } from "../components/batch.js";
import { RUN_COLUMNS } from "../components/run-columns.js";
import {
  Filters,
  PagedTable,
  SEARCH,
  SINCE,
  stateOptions,
  useAgentFilter,
  workspaceFilter,
} from "../components/table.js";
import { useActors } from "../lib/actors.js";
import { can } from "../lib/auth.js";
import { number, UNFINISHED } from "../lib/format.js";
import { useApi, useSelectableList } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href } from "../lib/router.js";

const STATUSES = {
  ...stateOptions("queued", "running", "waiting_tool", "completed", "failed", "timed_out", "cancelled"),
  "failed,timed_out": "Failed or timed out",
};

/** Link to the unfinished runs of each status, with their numbers in all workspaces that the caller can see. */
function Counts() {
  const activity = useApi("activity", { minutes: 60 }).data;
  const counts = { queued: activity?.queued, running: activity?.running, waiting_tool: activity?.waiting };
  const link = ([status, count]) =>
    html`<a class="button" href=${href("runs", { status })}>${number(count)} ${STATUSES[status].toLowerCase()}</a>`;
  return Object.entries(counts)
    .filter(([, count]) => count > 0)
    .map(link);
}

/** A filter cannot requeue a completed run. */
const REQUEUEABLE = ["failed", "timed_out", "cancelled"];
const UNIT_MS = { m: 60_000, h: 3_600_000, d: 86_400_000 };

/** Turn a list's parameters into a requeue's filter. The list's `since` means a run's creation, and a requeue's its end. */
function toRequeueFilter(/** @type {Record<string, string>} */ { since, status = "failed,timed_out", ...filter }) {
  const [, amount, unit] = /^(\d+)([mhd])$/.exec(since) ?? [];
  const created_after = unit ? new Date(Date.now() - Number(amount) * UNIT_MS[unit]).toISOString() : since;
  return { ...filter, created_after, status: status.split(",").filter((each) => REQUEUEABLE.includes(each)) };
}

/** The actions on all pages of a filtered list. Each is offered if the status filter leaves runs for it. */
function MatchingActions({ query: { cursor: _cursor, limit: _limit, ...filter } }) {
  if (!Object.keys(filter).length) return null;
  const allows = (statuses) => filter.status?.split(",").some((each) => statuses.includes(each)) ?? true;
  const requeue = requeueMatching(toRequeueFilter(filter));
  if (!filter.status) requeue.note += " Only failed and timed-out runs are included. For cancelled runs, set Status to Cancelled.";
  return html`${can("run") && allows(UNFINISHED) && html`<${BatchButton} label="Cancel all matching" operation=${cancelMatching(filter)} />`}
    ${can("operate") && allows(REQUEUEABLE) && html`<${BatchButton} label="Requeue all matching" operation=${requeue} />`}`;
}

export function Runs({ query: entered }) {
  const query = useActors().resolve(entered);
  const [runs, selection] = useSelectableList("runs", query);
  const failures = useApi("runs", { status: "failed,timed_out", limit: 200 }, 0).data?.items ?? [];
  const codes = [...failures, ...(runs.data?.items ?? [])].flatMap((run) => run.error?.code ?? []).sort();
  const fields = {
    q: SEARCH,
    status: { label: "Status", options: STATUSES },
    recovery_state: { label: "Recovery", options: stateOptions("quarantined", "requeued", "failed") },
    error_code: { label: "Error code", options: stateOptions(...codes) },
    agent: useAgentFilter(),
    pool: { label: "Pool" },
    worker: { label: "Worker" },
    actor: { label: "Actor", placeholder: "e.g. me" },
    label: { label: "Label", placeholder: "key=value" },
    session: query.session && { label: "Session" },
    workspace: workspaceFilter(),
    since: SINCE,
    ended_since: query.ended_since && { label: "Ended within" },
  };
  return html`<${PageHeader} title="Runs" description="Every prompt and command, newest first.">
      <${Counts} />
      ${
        selection.rows.length > 0 &&
        html`<span class="muted" role="status">${selection.rows.length} selected, updates paused</span>`
      }
      ${can("run") && html`<${BatchButton} operation=${cancelListed(query)} selection=${selection} />`}
      ${can("operate") && html`<${BatchButton} operation=${requeueListed(query)} selection=${selection} />`}
      ${!selection.rows.length && html`<${MatchingActions} query=${query} />`}
    <//>
    <${Card}>
      <${Filters} fields=${fields} />
      <${PagedTable} resource=${runs} columns=${RUN_COLUMNS} selection=${can("run") && selection}
        empty="No runs found" hint="Change the filters, or send a prompt to a session." />
    <//>`;
}

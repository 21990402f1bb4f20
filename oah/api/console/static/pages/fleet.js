// Fleet: pools, workers and scaling decisions.
import { Badge, Card, Json, Meter, PageHeader, Time } from "../components/basics.js";
import { ConfirmButton, Dialog, Field, FormButton, openDialog } from "../components/dialog.js";
import { PagedTable } from "../components/table.js";
import { post } from "../lib/api.js";
import { can } from "../lib/auth.js";
import { duration, number, words } from "../lib/format.js";
import { useApi, useList } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href } from "../lib/router.js";

const EFFECTS = {
  cordon: "No new runs start there. Active runs continue.",
  uncordon: "New runs can start there again, and a drain is cancelled.",
};
const LATER_WORKERS = "A worker that joins later still takes runs. To stop those too, use oah pause pool.";
const AT_DEADLINE = {
  requeue: "Stop them, and start them again on another worker",
  wait: "Let them finish",
  fail: "Stop them, and fail them",
};
const ENDINGS = { requeue: "move to another worker", wait: "may finish", fail: "fail" };

/** `worker` is absent for a pool. */
function DrainButton({ title, path, worker }) {
  const drain = ({ minutes, ...options }) => post(path, { deadline_seconds: Math.round(60 * Number(minutes)), ...options });
  const current = worker?.drain_then ?? "requeue";
  const endings = { [current]: AT_DEADLINE[current], ...AT_DEADLINE };
  return html`<${FormButton} label=${worker?.draining ? "Change drain" : "Drain"} title=${title} confirm="Drain" action=${drain}>
    <p>No new runs start there. Each worker exits when it has no runs left. This replaces an earlier drain.</p>
    ${!worker && html`<p>${LATER_WORKERS}</p>`}
    <${Field} label="Deadline in minutes" name="minutes" type="number" min="0" max="10080" step="any" defaultValue="5" required />
    <${Field} label="Runs that are still active then" name="then" options=${endings} />
    <p class="muted">A coding agent that is started again continues its turn. A script starts from the beginning, or fails if its recovery strategy is <code>fail</code>.</p>
  <//>`;
}

function commands(kind, id, name, offered, worker) {
  function button(command) {
    const [title, path] = [`${words(command)} ${kind} ${name}?`, `${kind}s/${encodeURIComponent(id)}/${command}`];
    if (command === "drain") return html`<${DrainButton} title=${title} path=${path} worker=${worker} />`;
    const text = command === "cordon" && !worker ? `${EFFECTS.cordon} ${LATER_WORKERS}` : EFFECTS[command];
    return html`<${ConfirmButton} label=${words(command)} title=${title} text=${text} action=${() => post(path)} />`;
  }
  return html`<div class="actions">${Object.keys(offered)
    .filter((command) => offered[command])
    .map(button)}</div>`;
}

const slots = (used, total) => html`<${Meter} value=${used} max=${total} label="${used} / ${total}" />`;

/** A pool's `slots` leaves out the workers that take no runs, although its `running` includes their runs. */
const poolSlots = (/** @type {Doc<"Pool">} */ { running, idle_slots: free }) =>
  html`<${Meter} value=${running} max=${running + free} label="${running} in use, ${free} free" />`;

function Pools() {
  const pauses = useApi("pauses").data?.items ?? [];
  const isPaused = (pool) => pauses.some(({ kind, name }) => kind === "all" || (kind === "pool" && name === pool));
  const actions = ({ pool, workers, cordoned }) =>
    commands("pool", pool, pool, { cordon: cordoned < workers, uncordon: cordoned, drain: workers });
  /** @type {Columns<"Pool">} */
  const columns = {
    Pool: (row) => html`<a href=${href("fleet", { pool: row.pool })}><strong>${row.pool}</strong></a>
      ${isPaused(row.pool) && html` <${Badge} state="paused" />`}`,
    Workers: (row) => number(row.workers),
    Desired: (row) => row.desired,
    Slots: poolSlots,
    "Ready sessions": (row) => number(row.ready),
    "Oldest wait": (row) => duration(row.oldest_wait_seconds),
    "Wait p95": (row) => duration(row.wait_p95_seconds),
    Actions: can("admin") && actions,
  };
  return html`<${Card} title="Pools">
    <${PagedTable} resource=${useApi("pools")} columns=${columns} empty="No pools" />
  <//>`;
}

function workerState(/** @type {Doc<"Worker">} */ worker) {
  const { protection } = worker;
  return html`<${Badge} state=${["draining", "cordoned"].find((flag) => worker[flag]) ?? worker.state} />
    ${
      worker.drain_deadline &&
      html`<br /><small>Deadline <${Time} at=${worker.drain_deadline} /><br />Then runs ${ENDINGS[worker.drain_then]}</small>`
    }
    ${worker.use && html`<br /><small>Single use: ${worker.use}</small>`}
    ${protection?.gap && !protection.single_use && html`<br /><small>Warning: ${protection.gap}</small>`}
    ${protection?.agent_sandbox === false && html`<br /><small>Warning: agents' own sandboxes cannot start</small>`}
    ${worker.pressure.length > 0 && html`<br /><small>Blocked by ${worker.pressure.join(", ")}</small>`}`;
}

function Workers({ pool, cursor }) {
  const actions = (row) =>
    commands("worker", row.id, row.name, { cordon: !row.cordoned, uncordon: row.cordoned, drain: true }, row);
  /** @type {Columns<"Worker">} */
  const columns = {
    Worker: (row) => html`<strong>${row.name}</strong><br /><small>${row.host}</small>`,
    State: workerState,
    Pool: (row) => row.pool,
    Slots: (row) => slots(row.weight, row.slots),
    Agents: (row) =>
      html`<div class="wrap">${row.profiles.map((name) => html`<span class="chip">${name}</span>`)}</div>`,
    Version: (row) => row.version,
    Started: (row) => html`<${Time} at=${row.started_at} />`,
    Actions: can("admin") && actions,
  };
  return html`<${Card} title=${pool ? `Workers of ${pool}` : "Workers"}
    actions=${pool && html`<a href="#/fleet">All pools</a>`}>
    <${PagedTable} resource=${useApi("workers", { pool, cursor, limit: 25 })} columns=${columns} empty="No workers"
      pager=${{ parameter: "after", label: "Pages of workers" }} hint="Start one with oah-worker." />
  <//>`;
}

/** The controller also records decisions that it has no target to apply to. */
function decisionOutcome(/** @type {Doc<"ScaleDecision">} */ { outcome, detail }) {
  const why = detail.why === "no scaling target is configured" ? "Autoscaling is off" : (detail.why ?? detail.error);
  return html`<${Badge} state=${outcome === "held" ? "not_applied" : outcome} />
    ${why && html`<div class="wrap"><small>${why}</small></div>`}`;
}

function Decisions({ cursor }) {
  const view = (row) => openDialog(html`<${Dialog} title="Scaling decision"><${Json} value=${row} /><//>`);
  /** @type {Columns<"ScaleDecision">} */
  const columns = {
    Time: (row) => html`<${Time} at=${row.at} />`,
    Pool: (row) => row.pool,
    Size: (row) => `${row.current} → ${row.desired}`,
    Reason: (row) => html`<div class="wrap">${words(row.reason)}</div>`,
    Outcome: decisionOutcome,
    Inputs: (row) => html`<button onClick=${() => view(row)}>View</button>`,
  };
  return html`<${Card} title="Scaling decisions">
    <${PagedTable} resource=${useList("controller/decisions", { cursor, limit: 20 })} columns=${columns}
      empty="No scaling decisions" hint="The controller records here each new size that it wants for a pool." />
  <//>`;
}

export const Fleet = ({ query }) =>
  html`<${PageHeader} title="Fleet" description="Pools, workers and autoscaling." />
    <${Pools} /><${Workers} pool=${query.pool} cursor=${query.after} /><${Decisions} cursor=${query.cursor} />`;

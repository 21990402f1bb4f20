// Overview: load, throughput, usage and problems.
import { Card, Empty, Loaded, Meter, PageHeader, Stat } from "../components/basics.js";
import { Chart } from "../components/chart.js";
import { NewSessionButton } from "../components/new-session.js";
import { needsAnswer } from "../components/question.js";
import { RUN_COLUMNS } from "../components/run-columns.js";
import { Table } from "../components/table.js";
import { get } from "../lib/api.js";
import { can, workspaceName } from "../lib/auth.js";
import { cost, count, duration, number, sum, tokens } from "../lib/format.js";
import { useApi, useResource } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href, navigate, withQuery } from "../lib/router.js";

const PERIODS = { 5: "Last 5 minutes", 60: "Last hour", 1440: "Last 24 hours" };
const THROUGHPUT = [
  { label: "Completed", field: "completed", tone: "good" },
  { label: "Failed", field: "failed", tone: "bad" },
];
const WAIT = [{ label: "Mean wait", field: "mean_wait_seconds", tone: "accent" }];
const QUEUED = "runs?status=queued";
const PROBLEM_PAGES = {
  broken_worker: "fleet",
  worker_pressure: "fleet",
  lost_pod: "fleet",
  undeleted_files: "fleet",
  no_workers: "fleet",
  failing_pool: "runs?status=failed,timed_out",
  session_held: "sessions",
  silent_runs: "runs?status=running",
  quarantine: "recovery",
  dead_letters: "recovery?tab=dead_letters",
};

/** The sum of the pools on the Fleet page. */
function Slots() {
  const pools = useApi("pools").data?.items;
  const total = (field) => sum(pools, (pool) => pool[field]);
  return html`<${Stat} label="Slots in use" value=${number(pools && total("running"))}
    note=${pools && `${number(total("idle_slots"))} free, on ${count(total("workers"), "worker")}`} to="#/fleet" />`;
}

function Activity(/** @type {Props} */ { activity: { queued, running, waiting, buckets }, minutes }) {
  const runs = (status) => href("runs", { status });
  const ended = (status) => href("runs", { status, ended_since: `${minutes}m` });
  const total = (field) => number(sum(buckets, (bucket) => bucket[field]));
  const period = PERIODS[minutes].toLowerCase();
  const interval = html`<small>Runs per ${duration((minutes * 60) / buckets.length).split(" ")[0]}</small>`;
  return html`<div class="stats">
      <${Stat} label="Queued" value=${number(queued)} note="including delayed runs" to=${runs("queued")} />
      <${Stat} label="Running" value=${number(running)} note="${number(waiting)} more waiting" to=${runs("running")} />
      ${can("operate") && html`<${Slots} />`}
      <${Stat} label="Completed" value=${total("completed")} note=${period} to=${ended("completed")} />
      <${Stat} label="Failed" value=${total("failed")} note=${period} to=${ended("failed,timed_out")} />
    </div>
    <div class="columns">
      <${Card} title="Throughput" actions=${interval}>
        <${Chart} label="Finished runs over time" rows=${buckets} series=${THROUGHPUT} format=${number} bars />
      <//>
      <${Card} title="Wait time" actions=${html`<small>From queued to started</small>`}>
        <${Chart} label="Mean wait of finished runs over time" rows=${buckets} series=${WAIT} format=${duration} />
      <//>
    </div>`;
}

function describeProblem({ kind, culprit, summary, commands }) {
  const page = PROBLEM_PAGES[kind] ?? (culprit?.startsWith("ses_") ? `sessions/${culprit}` : QUEUED);
  return ["bad", summary[0].toUpperCase() + summary.slice(1), page, commands];
}

/** Return `[tone, text, link, commands]` for the server's problems, the open questions and the pauses. */
async function findProblems() {
  const [problems, waiting, pauses] = await Promise.all([
    get("problems"),
    get("runs", { status: "waiting_tool" }),
    can("operate") ? get("pauses") : { items: [] },
  ]);
  const approvals = waiting.items.filter(needsAnswer).length;
  const atLeast = waiting.next_cursor ? "At least " : "";
  return [
    ...problems.items.map(describeProblem),
    approvals && ["warn", `${atLeast}${count(approvals, "run")} waiting for an answer`, "approvals"],
    ...pauses.items.map(({ kind, name }) => [
      "warn",
      `Paused: ${name ? `${kind} ${workspaceName(name)}` : "all runs"}`,
      QUEUED,
    ]),
  ].filter(Boolean);
}

function Attention() {
  const item = ([tone, text, path, commands = []]) => html`
    <a class="problem" href=${href(path)}><i class=${tone}></i>${text}</a>
    ${commands.length > 0 && html`<pre class="cure">${commands.join("\n")}</pre>`}`;
  return html`<${Card} title="Needs attention">
    <${Loaded} resource=${useResource("problems", findProblems, 5000)}>
      ${(problems) => (problems.length ? problems.map(item) : html`<${Empty} title="Nothing needs attention" />`)}
    <//>
  <//>`;
}

function budgetUse({ budget }) {
  if (!budget) return null;
  const { used, max_tokens, max_cost_usd } = budget;
  const share = Math.max(
    (used.input_tokens + used.output_tokens) / (max_tokens ?? Infinity),
    used.cost_usd / (max_cost_usd ?? Infinity),
  );
  return html`<${Meter} value=${share} label="${Math.floor(100 * share)}% of ${budget.period}" />`;
}

async function loadUsage() {
  const since = new Date().toISOString().slice(0, 10);
  const { items } = await get("usage", { since });
  return items.filter((row) => row.budget || Object.values(row.usage).some(Boolean));
}

function Usage() {
  /** @type {Columns<"WorkspaceTotal">} */
  const columns = {
    Workspace: (row) => workspaceName(row.workspace_id),
    Tokens: (row) => tokens(row.usage),
    Cost: (row) => cost(row.usage),
    Budget: budgetUse,
  };
  return html`<${Card} title="Usage today" actions=${html`<small>UTC</small>`}>
    <${Loaded} resource=${useResource("usage", loadUsage, 15_000)}>
      ${(rows) => html`<${Table} rows=${rows} columns=${columns} empty="No tokens used today" />`}
    <//>
  <//>`;
}

export function Overview({ query }) {
  const minutes = Object.hasOwn(PERIODS, query.minutes) ? query.minutes : 60;
  return html`<${PageHeader} title="Overview" description="Live state of the queue and its workers.">
      <select aria-label="Period" value=${minutes}
        onChange=${(event) => navigate(withQuery({ minutes: event.target.value }))}>
        ${Object.entries(PERIODS).map(([value, text]) => html`<option value=${value}>${text}</option>`)}
      </select>
      <${NewSessionButton} />
    <//>
    <${Loaded} resource=${useApi("activity", { minutes })}>
      ${(activity) => html`<${Activity} activity=${activity} minutes=${minutes} />`}
    <//>
    <div class="columns"><${Attention} /><${Usage} /></div>
    <${Card} title="Latest runs" actions=${html`<a href="#/runs">View all</a>`}>
      <${Loaded} resource=${useApi("runs", { limit: 5 })}>
        ${({ items }) => html`<${Table} rows=${items} columns=${RUN_COLUMNS} empty="No runs yet"
          hint="Create a session and send it a prompt." />`}
      <//>
    <//>`;
}

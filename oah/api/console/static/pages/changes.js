// Named changes, and the table of one change's repositories.
import { Badge, Card, ExternalLink, Loaded, PageHeader, SessionLink, Stat, Time } from "../components/basics.js";
import { Filters, PagedTable, stateOptions, Table, workspaceColumn } from "../components/table.js";
import { useActors } from "../lib/actors.js";
import { inWorkspace, workspaceName } from "../lib/auth.js";
import { cost, count, number, words } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href } from "../lib/router.js";

const NEEDS_USER = "needs_you";

export function Changes() {
  const actors = useActors();
  /** @type {Columns<"ChangeSummary">} */
  const columns = {
    Name: (row) =>
      html`<a href=${href(`changes/${row.name}`, { workspace: workspaceName(row.workspace_id) })}>${row.name}</a>`,
    Repositories: (row) => number(row.repositories),
    Workspace: workspaceColumn(),
    "Started by": (row) => actors.name(row.created_by),
    Started: (row) => html`<${Time} at=${row.created_at} />`,
  };
  return html`<${PageHeader} title="Changes" description="One prompt or script in many repositories." />
    <${Card}>
      <${PagedTable} resource=${useApi("changes")} columns=${columns} empty="No changes"
        hint=${html`Start one with <code>oah change start</code>.`} />
    <//>`;
}

const diffSize = ({ files, insertions, deletions }) =>
  files === null ? "Unknown" : `${count(files, "file")} +${number(insertions)} −${number(deletions)}`;

/** @param {Doc<"TaskPullRequest">} pullRequest */
function describeChecks({ watched, checks }) {
  if (!watched) return html`<span class="muted">Not watched</span>`;
  if (!checks) return undefined;
  const [state, tone] = [["failed", "bad"], ["pending", "info"], ["passed", "good"]].find(([name]) => checks[name]) ?? [];
  return state ? html`<span class="badge ${tone}">${checks[state]} ${state}</span>` : "None";
}

/** @type {Columns<"Task">} */
const COLUMNS = {
  Repository: ({ repository, session_id: session, repair_session_id: repair }) =>
    html`<div>${repository}<small class="clip">
      ${session && html`<${SessionLink} id=${session} />`}${repair && html` · repair <${SessionLink} id=${repair} />`}
    </small></div>`,
  State: ({ state }) => html`<${Badge} state=${state} />`,
  Diff: ({ diff, diff_session_id: session }) =>
    diff && diff.files !== 0
      ? html`<a href=${href(`sessions/${session}`, { tab: "changes" })}>${diffSize(diff)}</a>`
      : undefined,
  "Pull request": ({ pull_request: pull }) => pull && html`<${ExternalLink} to=${pull.url}>#${pull.number}<//>`,
  Checks: ({ pull_request: pull }) => (pull?.state === "open" ? describeChecks(pull) : undefined),
  Cost: ({ usage }) => cost(usage),
  Note: ({ question, note, run_id: run }) =>
    question
      ? html`<a class="clip" href=${href(`runs/${run}`)} title=${question}>${question}</a>`
      : note && html`<div class="wrap">${note}</div>`,
};

/** @param {{change: Doc<"Change">}} props */
function Totals({ change: { items, totals } }) {
  const states = Object.entries(totals.states).map(([state, total]) => `${total} ${words(state).toLowerCase()}`);
  const checks = totals.failed_checks ? `${count(totals.failed_checks, "pull request")} with failed checks` : "";
  return html`<div class="stats">
    <${Stat} label="Repositories" value=${number(items.length)} note=${states.join(", ")} />
    <${Stat} label="Need you" value=${number(items.filter((row) => row.needs_user).length)} note=${checks} />
    <${Stat} label="Changed files" value=${number(totals.files)}
      note=${`+${number(totals.insertions)} −${number(totals.deletions)}`} />
    <${Stat} label="Cost" value=${cost(totals.usage)} note="Including repairs" />
  </div>`;
}

export function Change({ id, query: { workspace, state } }) {
  /** @param {Doc<"Change">} change */
  function show(change) {
    const options = stateOptions(NEEDS_USER, ...Object.keys(change.totals.states));
    const rows = change.items.filter((row) => !state || (state === NEEDS_USER ? row.needs_user : row.state === state));
    return html`<${PageHeader} title=${change.name}
        description=${html`${inWorkspace(workspace)} Publish, requeue, stop or close it with <code>oah change</code>.`} />
      <${Totals} change=${change} />
      <${Card}>
        <${Filters} fields=${{ state: { label: "State", options } }} keep=${{ workspace }} />
        <${Table} rows=${rows.map((row) => ({ ...row, id: row.repository }))} columns=${COLUMNS}
          empty="No repositories" hint="Change the filter." />
      <//>`;
  }
  return html`<${Loaded} resource=${useApi(`changes/${id}`, { workspace })}>${show}<//>`;
}

// List, create and manage schedules.
import { ActionButton, Badge, Card, Facts, Loaded, Notice, PageHeader, RunLink, SessionLink, Time } from "../components/basics.js";
import { ConfirmButton, Field, FormButton } from "../components/dialog.js";
import { SessionFields, toSession } from "../components/session-fields.js";
import { PagedTable, workspaceColumn } from "../components/table.js";
import { useActors } from "../lib/actors.js";
import { patch, post, remove } from "../lib/api.js";
import { can, workspaceName } from "../lib/auth.js";
import { useFormDraft } from "../lib/drafts.js";
import { words } from "../lib/format.js";
import { useApi, useList } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { postOnce } from "../lib/requests.js";
import { href, navigate } from "../lib/router.js";

/** A schedule without a next time or a webhook has stopped by itself. */
const stateOf = ({ paused, next_at, webhook }) => (paused ? "paused" : next_at || webhook ? "active" : "stopped");

/** Return how a firing has ended: the status of its run, or else why it has none. */
const outcomeOf = (/** @type {Doc<"Firing">} */ firing) => firing.run_status ?? firing.outcome;

const ScheduleFields = ({ name, cron, input, onInput, timezone = Intl.DateTimeFormat().resolvedOptions().timeZone }) =>
  html`<${Field} label="Name" name="name" defaultValue=${name} onInput=${onInput} required />
    <${Field} label="Prompt" name="input" defaultValue=${input} onInput=${onInput} rows="3" required />
    <div class="columns">
      <${Field} label="Cron expression" name="cron" defaultValue=${cron} onInput=${onInput} placeholder="0 3 * * MON-FRI" required />
      <${Field} label="Time zone" name="timezone" defaultValue=${timezone} onInput=${onInput} required />
    </div>`;

const create = ({ name, cron, timezone, input, workspace, ...session }) =>
  post("schedules", { name, cron, timezone, workspace, run: { input }, session: toSession(session) });

function NewScheduleButton() {
  const { values, track, clear } = useFormDraft("schedule");
  return html`<${FormButton} label="New schedule" primary action=${(fields) => create(fields).then(clear)}>
    <${ScheduleFields} ...${values} onInput=${track} />
    <${SessionFields} form="schedule" />
  <//>`;
}

function Actions(/** @type {Props} */ { schedule: { id, paused, webhook } }) {
  return html`${!webhook && html`<${ActionButton} label="Run now" action=${() => postOnce(`schedules/${id}/trigger`)} />`}
    <${ActionButton} label=${paused ? "Resume" : "Pause"} action=${() => patch(`schedules/${id}`, { paused: !paused })} />`;
}

/** `last_at` leaves out manual triggers. */
function LastFiring({ id }) {
  const [firing] = useApi(`schedules/${id}/firings`, { limit: 1 }, 15_000).data?.items ?? [];
  return html`<${Time} at=${firing?.at} />${firing && html` <${Badge} state=${outcomeOf(firing)} />`}`;
}

export function Schedules({ query }) {
  /** @type {Columns<"Schedule">} */
  const columns = {
    Name: (row) => html`<a href=${href(`schedules/${row.id}`)}>${row.name}</a>`,
    State: (row) => html`<${Badge} state=${stateOf(row)} />`,
    Schedule: (row) => html`<code>${row.cron}</code><small class="after">${row.timezone}</small>`,
    Prompt: (row) => html`<span class="clip" title=${row.run.input}>${row.run.input}</span>`,
    Workspace: workspaceColumn(),
    "Last firing": (row) => html`<${LastFiring} id=${row.id} />`,
    "Next run": (row) => html`<${Time} at=${row.next_at} />`,
    Actions: can("run") && ((row) => html`<div class="actions"><${Actions} schedule=${row} /></div>`),
  };
  return html`<${PageHeader} title="Schedules" description="Prompts that are submitted at fixed times or for webhooks.">
      ${can("run") && html`<${NewScheduleButton} />`}
    <//>
    <${Card}><${PagedTable} resource=${useList("schedules", query)} columns=${columns} empty="No schedules" /><//>`;
}

/** @returns {Columns<"Firing">} */
const listFiringColumns = (actors) => ({
  Time: (row) => html`<${Time} at=${row.at} />`,
  Outcome: (row) => html`<${Badge} state=${outcomeOf(row)} />`,
  Run: (row) => row.run_id && html`<${RunLink} id=${row.run_id} />`,
  Detail: ({ outcome, detail }) => (outcome === "triggered" ? `Started by ${actors.name(detail)}` : detail),
});

function Details(/** @type {Props} */ { schedule }) {
  const session = /** @type {any} */ (schedule.session) ?? {};
  const webhook = /** @type {any} */ (schedule.webhook);
  const facts = {
    Address: webhook && html`<code>${new URL(`..${schedule.webhook_path}`, location.href).href}</code>`,
    "Sender's secret": webhook?.secret,
    "Session key from": webhook?.key_from,
    "Most runs per hour": webhook?.max_per_hour,
    "Next run": webhook ? null : Time({ at: schedule.next_at }),
    Agent: session.agent,
    Repository: session.repository?.name ?? session.repository?.url ?? session.repository,
    Session: schedule.session_id && html`<${SessionLink} id=${schedule.session_id} />`,
    "Session key": session.key,
    Change: schedule.change,
    "If the last run is unfinished": words(schedule.overlap),
    Workspace: workspaceName(schedule.workspace_id),
  };
  return html`<${Card} title="Details" padded><${Facts} items=${facts} /><//>`;
}

export function Schedule({ id, query }) {
  const path = `schedules/${id}`;
  const firings = useList(`schedules/${id}/firings`, query);
  const columns = listFiringColumns(useActors());
  const last = !query.cursor && firings.data?.items[0];
  const show = (schedule) => html`<${PageHeader} title=${schedule.name} state=${stateOf(schedule)}
      description=${html`<code>${schedule.cron}</code> ${schedule.timezone}`}>
      ${
        can("run") &&
        html`<${Actions} schedule=${schedule} />
        <${FormButton} label="Edit" title="Edit ${schedule.name}" action=${(_, edits) => patch(path, edits)}>
          <${ScheduleFields} ...${schedule} input=${schedule.run.input} />
        <//>
        <${ConfirmButton} label="Delete" title="Delete ${schedule.name}?" text="Its runs are kept."
          action=${() => remove(path).then(() => navigate(href("schedules")))} />`
      }
    <//>
    ${last?.outcome === "refused" && html`<${Notice} tone="bad" title="The last firing was refused">${last.detail}<//>`}
    <div class="columns">
      <${Card} title="Prompt" padded><p class="text">${schedule.run.input}</p><//>
      <${Details} schedule=${schedule} />
    </div>
    <${Card} title="History"><${PagedTable} resource=${firings} columns=${columns} empty="No runs yet" /><//>`;
  return html`<${Loaded} resource=${useApi(path)}>${show}<//>`;
}

// List, create and manage schedules.
import { ActionButton, Badge, Card, Loaded, PageHeader, RunLink, Time } from "../components/basics.js";
import { ConfirmButton, Field, FormButton } from "../components/dialog.js";
import { SessionFields, toSession } from "../components/session-fields.js";
import { PagedTable, workspaceColumn } from "../components/table.js";
import { patch, post, remove } from "../lib/api.js";
import { can } from "../lib/auth.js";
import { useDraft } from "../lib/drafts.js";
import { useApi, useList } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href, navigate } from "../lib/router.js";

const stateOf = (schedule) => (schedule.paused ? "paused" : "active");

const ScheduleFields = ({ name, cron, run, onPrompt, timezone = Intl.DateTimeFormat().resolvedOptions().timeZone }) =>
  html`<${Field} label="Name" name="name" defaultValue=${name} required />
    <${Field} label="Prompt" name="input" defaultValue=${run.input} onInput=${onPrompt} rows="3" required />
    <div class="columns">
      <${Field} label="Cron expression" name="cron" defaultValue=${cron} placeholder="0 3 * * MON-FRI" required />
      <${Field} label="Time zone" name="timezone" defaultValue=${timezone} required />
    </div>`;

const create = ({ name, cron, timezone, input, workspace, ...session }) =>
  post("schedules", { name, cron, timezone, workspace, run: { input }, session: toSession(session) });

function NewScheduleButton() {
  const [input, setInput] = useDraft("prompt.schedule", "");
  return html`<${FormButton} label="New schedule" primary action=${(values) => create(values).then(() => setInput(""))}>
    <${ScheduleFields} run=${{ input }} onPrompt=${(event) => setInput(event.target.value)} />
    <${SessionFields} />
  <//>`;
}

function Actions(/** @type {Props} */ { schedule: { id, paused } }) {
  return html`<${ActionButton} label="Run now" action=${() => post(`schedules/${id}/trigger`)} />
    <${ActionButton} label=${paused ? "Resume" : "Pause"} action=${() => patch(`schedules/${id}`, { paused: !paused })} />`;
}

/** `last_at` leaves out manual triggers. */
const LastRun = ({ id }) =>
  html`<${Time} at=${useApi(`schedules/${id}/firings`, { limit: 1 }, 60_000).data?.items[0]?.at} />`;

export function Schedules({ query }) {
  /** @type {Columns<"Schedule">} */
  const columns = {
    Name: (row) => html`<a href=${href(`schedules/${row.id}`)}>${row.name}</a>`,
    State: (row) => html`<${Badge} state=${stateOf(row)} />`,
    Schedule: (row) => html`<code>${row.cron}</code><small class="after">${row.timezone}</small>`,
    Prompt: (row) => html`<span class="clip" title=${row.run.input}>${row.run.input}</span>`,
    Workspace: workspaceColumn(),
    "Last run": (row) => html`<${LastRun} id=${row.id} />`,
    "Next run": (row) => html`<${Time} at=${row.next_at} />`,
    Actions: can("run") && ((row) => html`<div class="actions"><${Actions} schedule=${row} /></div>`),
  };
  return html`<${PageHeader} title="Schedules" description="Prompts that are submitted on a cron schedule.">
      ${can("run") && html`<${NewScheduleButton} />`}
    <//>
    <${Card}><${PagedTable} resource=${useList("schedules", query)} columns=${columns} empty="No schedules" /><//>`;
}

/** @type {Columns<"Firing">} */
const FIRING_COLUMNS = {
  Time: (row) => html`<${Time} at=${row.at} />`,
  Outcome: (row) => html`<${Badge} state=${row.outcome} />`,
  Run: (row) => row.run_id && html`<${RunLink} id=${row.run_id} />`,
  Detail: (row) => row.detail,
};

export function Schedule({ id, query }) {
  const path = `schedules/${id}`;
  const firings = useList(`${path}/firings`, query);
  const show = (schedule) => html`<${PageHeader} title=${schedule.name} state=${stateOf(schedule)}
      description=${html`<code>${schedule.cron}</code> ${schedule.timezone}`}>
      ${
        can("run") &&
        html`<${Actions} schedule=${schedule} />
        <${FormButton} label="Edit" title="Edit ${schedule.name}" action=${(_, edits) => patch(path, edits)}>
          <${ScheduleFields} ...${schedule} />
        <//>
        <${ConfirmButton} label="Delete" title="Delete ${schedule.name}?" text="Its runs are kept."
          action=${() => remove(path).then(() => navigate(href("schedules")))} />`
      }
    <//>
    <${Card} title="Prompt" padded><p class="text">${schedule.run.input}</p><//>
    <${Card} title="History"><${PagedTable} resource=${firings} columns=${FIRING_COLUMNS} empty="No runs yet" /><//>`;
  return html`<${Loaded} resource=${useApi(path)}>${show}<//>`;
}

// Recovery: quarantined runs, dead letters and the audit log.
import {
  Badge,
  Card,
  Facts,
  Json,
  Labels,
  Loaded,
  Meter,
  PageHeader,
  RunLink,
  SessionLink,
  Stat,
  Tabs,
  Time,
} from "../components/basics.js";
import { BatchButton, DismissButton, REDRIVE, requeueListed, requeueMatching } from "../components/batch.js";
import { Dialog, openDialog } from "../components/dialog.js";
import { RUN_COLUMNS } from "../components/run-columns.js";
import { Filters, PagedTable, stateOptions, workspaceFilter } from "../components/table.js";
import { useActors } from "../lib/actors.js";
import { can } from "../lib/auth.js";
import { describeError, reasonName } from "../lib/errors.js";
import { describeChanges, number, shortId, words, workerName } from "../lib/format.js";
import { useApi, useList, useSelectableList } from "../lib/hooks.js";
import { html } from "../lib/preact.js";

const QUARANTINED = { recovery_state: "quarantined" };

function Summary(/** @type {Doc<"RecoveryOverview">} */ { counts, reasons: all, ...times }) {
  // An operator's action is no cause of a failure.
  const reasons = all.filter(({ reason }) => reason !== "manual_requeue");
  const stat = (state, note) =>
    html`<${Stat} label=${words(state)} value=${number(counts[state] ?? 0)} note=${note}
      to="#/runs?recovery_state=${state}" />`;
  const bar = ({ reason, count }) =>
    html`<div class="row spread">
      ${reasonName(reason)}<${Meter} value=${count} max=${reasons[0].count} label=${number(count)} />
    </div>`;
  const latest = {
    "Newest in quarantine": html`<${Time} at=${times.newest_quarantined_at} />`,
    "Oldest in quarantine": html`<${Time} at=${times.oldest_quarantined_at} />`,
    "Latest recovery": html`<${Time} at=${times.newest_recovered_at} />`,
  };
  return html`<div class="stats">
      ${stat("quarantined", "need an operator's decision")} ${stat("requeued", "returned to the queue")}
      ${stat("failed", "dismissed, or not repeated by policy")}
    </div>
    ${
      reasons.length > 0 &&
      html`<div class="columns">
      <${Card} title="Main reasons" padded>${reasons.map(bar)}<//>
      <${Card} title="Times" padded><${Facts} items=${latest} /><//>
    </div>`
    }`;
}

const explainQuarantine = (/** @type {Doc<"ListedRun">} */ { recovery, note }) =>
  html`<div class="wrap">
    ${reasonName(recovery?.reason ?? "unknown")}
    ${recovery?.calls_in_doubt?.map((call) => html`<div><small>May have acted:</small> <code>${call}</code></div>`)}
    ${note && html`<div><small>Note:</small> ${note}</div>`}
  </div>`;

function Quarantine({ query }) {
  const [runs, selection] = useSelectableList("runs", { cursor: query.cursor, ...QUARANTINED });
  const { Run, Prompt, Agent } = RUN_COLUMNS;
  /** @type {Columns<"ListedRun">} */
  const columns = {
    Run,
    Reason: explainQuarantine,
    Prompt,
    Agent,
    Recoveries: (run) => run.recovery_attempts,
    Quarantined: (run) => html`<${Time} at=${run.ended_at} />`,
    Actions: can("operate") && (({ id }) => html`<${DismissButton} id=${id} onDone=${() => selection.drop(id)} />`),
  };
  const actions = html`<${BatchButton} label="Requeue selected" operation=${requeueListed(QUARANTINED)}
      selection=${selection} />
    <${BatchButton} label="Requeue all" operation=${requeueMatching(QUARANTINED)} rows=${runs.data?.items ?? []} />`;
  return html`<${Loaded} resource=${useApi("recovery")}>${Summary}<//>
    <${Card} title="Quarantined runs" actions=${can("operate") && actions}>
      <${PagedTable} resource=${runs} columns=${columns} selection=${can("operate") && selection}
        empty="No runs in quarantine" hint="Runs that cannot be recovered automatically appear here." />
    <//>`;
}

const LetterDialog = ({ id }) =>
  html`<${Dialog} title="Dead letter">
    <${Loaded} resource=${useApi(`dead-letters/${encodeURIComponent(id)}`, {}, 0)}>
      ${(letter) => html`<${Json} value=${letter} />`}
    <//>
  <//>`;

function DeadLetters({ query }) {
  const [letters, selection] = useSelectableList("dead-letters", { state: "dead", ...query });
  const fields = {
    state: { label: "State", placeholder: "Dead", options: stateOptions("redriven") },
    kind: { label: "Kind", options: stateOptions("run", "message", "outbox", "poison") },
    code: { label: "Error code" },
    workspace: workspaceFilter(),
  };
  /** @type {Columns<"DeadLetter">} */
  const columns = {
    Subject: ({ kind, subject }) => (kind === "run" ? html`<${RunLink} id=${subject} />` : shortId(subject)),
    Kind: (row) => words(row.kind),
    State: (row) => html`<${Badge} state=${row.state} />`,
    "Error code": (row) => html`<code>${row.code}</code>`,
    Reason: ({ reason }) =>
      html`<span class="clip" title=${reason}>${/^\w+$/.test(reason) ? reasonName(reason) : describeError({ message: reason }).text}</span>`,
    Attempts: (row) => row.attempts,
    "Last failure": (row) => html`<${Time} at=${row.last_at} />`,
    Payload: ({ id }) => html`<button onClick=${() => openDialog(html`<${LetterDialog} id=${id} />`)}>View</button>`,
  };
  const actions = html`<${BatchButton} label="Redrive selected" operation=${REDRIVE} selection=${selection} />`;
  return html`<${Card} title="Dead letters" actions=${can("operate") && actions}>
    <${Filters} fields=${fields} />
    <${PagedTable} resource=${letters} columns=${columns} selection=${can("operate") && selection}
      empty="No dead letters" hint="Runs and messages that used all their attempts appear here." />
  <//>`;
}

function AuditSubject({ subject }) {
  if (subject.startsWith("run_")) return html`<${RunLink} id=${subject} />`;
  if (/^ses_\w{26}$/.test(subject)) return html`<${SessionLink} id=${subject} />`;
  return html`<span class="id">${workerName(subject)}</span>`;
}

const AuditDetails = ({ action, data }) =>
  action === "session.changed"
    ? describeChanges(data).map((change) => html`<span class="chip">${change}</span>`)
    : html`<${Labels} values=${data} />`;

function AuditLog({ query }) {
  const actors = useActors();
  const records = useList("audit", actors.resolve(query));
  const fields = {
    action: { label: "Action" },
    actor: { label: "Actor" },
    subject: { label: "Subject" },
    workspace: workspaceFilter(),
  };
  /** @type {Columns<"AuditRecord">} */
  const columns = {
    Time: (row) => html`<${Time} at=${row.at} />`,
    Action: (row) => html`<code>${row.action}</code>`,
    Actor: ({ actor }) => html`<span title=${actor}>${actors.name(actor)}</span>`,
    Subject: ({ subject }) => html`<${AuditSubject} subject=${subject} />`,
    Details: (row) => html`<div class="wrap"><${AuditDetails} action=${row.action} data=${row.data} /></div>`,
  };
  return html`<${Card}>
    <${Filters} fields=${fields} />
    <${PagedTable} resource=${records} columns=${columns} empty="No audit records found" />
  <//>`;
}

export function Recovery() {
  const tabs = { quarantine: Quarantine, dead_letters: DeadLetters, ...(can("operate") && { audit_log: AuditLog }) };
  return html`<${PageHeader} title="Recovery" description="Work that failed, and the actions taken on it." />
    <${Tabs} tabs=${tabs} />`;
}

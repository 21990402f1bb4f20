// The list of sessions.
import { Badge, Card, ExternalLink, Labels, PageHeader, SessionLink, Time } from "../components/basics.js";
import { NewSessionButton } from "../components/new-session.js";
import {
  Filters,
  PagedTable,
  SEARCH,
  SINCE,
  stateOptions,
  useAgentFilter,
  workspaceColumn,
  workspaceFilter,
} from "../components/table.js";
import { useActors } from "../lib/actors.js";
import {
  authorName,
  cost,
  repositoryName,
  repositoryOf,
  sessionAttention,
  sessionOutcome,
  sessionTitle,
  tokens,
} from "../lib/format.js";
import { useList } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { issueName, plainLabels, reviewName } from "../lib/watched.js";

function Title(/** @type {Props} */ { session }) {
  const { id } = session;
  const labels = plainLabels(session);
  const notes = [reviewName(session), issueName(session), authorName(session.actor)].filter(Boolean);
  return html`<a class="clip" href="#/sessions/${id}">${sessionTitle(session) || "No prompts yet"}</a>
    <small class="clip">
      <${SessionLink} id=${id} /> · ${session.agent} ${Object.keys(labels).length > 0 && html`<${Labels} values=${labels} />`}
      ${notes.map((note) => ` · ${note}`)}
    </small>`;
}

function Outcome(/** @type {Props} */ { session }) {
  const { state, queued_count: queued, last_run } = session;
  const notes = [sessionAttention(session), queued > 0 && `${queued} queued`, state !== "open" && last_run && state];
  return html`<${Badge} state=${sessionOutcome(session)} /><small class="clip">${notes.filter(Boolean).join(" · ")}</small>`;
}

function Change(/** @type {Props} */ { session }) {
  const [repository, { checkout }] = [repositoryOf(session), session];
  const link = checkout?.pull_request_url;
  return html`<span title=${repository.url}>${repositoryName(repository.url)}</span>
    <small class="row">
      ${repository.check && checkout && html`<${Badge} state="check_${checkout.check}" />`}
      ${link ? html`<${ExternalLink} to=${link}>Pull request #${link.split("/").pop()}<//>` : checkout?.published_commit && `Last pushed ${checkout.published_commit.slice(0, 8)}`}
    </small>`;
}

export function Sessions({ query }) {
  const fields = {
    q: SEARCH,
    state: { label: "State", options: stateOptions("open", "closing", "closed") },
    agent: useAgentFilter(),
    actor: { label: "Actor", placeholder: "e.g. me" },
    label: { label: "Label", placeholder: "key=value" },
    workspace: workspaceFilter(),
    since: SINCE,
  };
  /** @type {Columns<"Session">} */
  const columns = {
    Session: (row) => html`<${Title} session=${row} />`,
    Outcome: (row) => html`<div><${Outcome} session=${row} /></div>`,
    Repository: (row) => row.repository && html`<div><${Change} session=${row} /></div>`,
    Workspace: workspaceColumn(),
    Tokens: (row) => tokens((row.conversation ?? row).usage),
    Cost: (row) => cost((row.conversation ?? row).usage),
    Created: (row) => html`<${Time} at=${row.created_at} />`,
  };
  return html`<${PageHeader} title="Sessions" description="Conversations with agents. Each runs one prompt at a time.">
      <${NewSessionButton} />
    <//>
    <${Card}>
      <${Filters} fields=${fields} />
      <${PagedTable} resource=${useList("sessions", { ...useActors().resolve(query), ...(!query.q && { latest: true }) })} columns=${columns}
        empty="No sessions found" hint="Change the filters, or create a session." />
    <//>`;
}

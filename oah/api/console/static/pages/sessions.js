// The list of sessions.
import { Badge, Card, Labels, PageHeader, SessionLink, Time } from "../components/basics.js";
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
import { number, sessionState, sessionTitle, tokens } from "../lib/format.js";
import { useList } from "../lib/hooks.js";
import { html } from "../lib/preact.js";

export function Sessions({ query }) {
  const fields = {
    q: SEARCH,
    state: { label: "State", options: stateOptions("open", "closing", "closed") },
    agent: useAgentFilter(),
    label: { label: "Label", placeholder: "key=value" },
    workspace: workspaceFilter(),
    since: SINCE,
  };
  const columns = {
    Session: (row) => html`<${SessionLink} id=${row.id} />`,
    Title: (row) => html`<a class="clip" href="#/sessions/${row.id}">${sessionTitle(row) || "No prompts yet"}</a>`,
    State: (row) => html`<${Badge} state=${sessionState(row)} />`,
    Agent: (row) => row.agent,
    Workspace: workspaceColumn(),
    Labels: (row) => html`<div class="wrap"><${Labels} values=${row.labels} /></div>`,
    Queued: (row) => number(row.queued_count),
    Tokens: (row) => tokens(row.usage),
    Created: (row) => html`<${Time} at=${row.created_at} />`,
  };
  return html`<${PageHeader} title="Sessions" description="Conversations with agents. Each runs one prompt at a time.">
      <${NewSessionButton} />
    <//>
    <${Card}>
      <${Filters} fields=${fields} />
      <${PagedTable} resource=${useList("sessions", query)} columns=${columns}
        empty="No sessions found" hint="Change the filters, or create a session." />
    <//>`;
}

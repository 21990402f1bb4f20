// The list of schedules.
import { Badge, Card, PageHeader, Time } from "../components/basics.js";
import { PagedTable, workspaceColumn } from "../components/table.js";
import { useList } from "../lib/hooks.js";
import { html } from "../lib/preact.js";

export function Schedules({ query }) {
  const columns = {
    Name: (row) => html`<strong>${row.name}</strong>`,
    State: (row) => html`<${Badge} state=${row.paused ? "paused" : "active"} />`,
    Schedule: (row) => html`<code>${row.cron}</code><small class="after">${row.timezone}</small>`,
    Prompt: (row) => html`<span class="clip" title=${row.run.input}>${row.run.input}</span>`,
    Workspace: workspaceColumn(),
    "Last run": (row) => html`<${Time} at=${row.last_at} />`,
    "Next run": (row) => html`<${Time} at=${row.next_at} />`,
  };
  return html`<${PageHeader} title="Schedules" description="Prompts that are submitted on a cron schedule." />
    <${Card}>
      <${PagedTable} resource=${useList("schedules", query)} columns=${columns}
        empty="No schedules" hint=${html`Add one with <code>oah schedule create</code>.`} />
    <//>`;
}

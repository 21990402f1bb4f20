// The list of one workspace's mailboxes.
import { Card, PageHeader, Time } from "../components/basics.js";
import { Filters, PagedTable, workspaceFilter } from "../components/table.js";
import { can } from "../lib/auth.js";
import { number } from "../lib/format.js";
import { useList } from "../lib/hooks.js";
import { html } from "../lib/preact.js";

const COLUMNS = {
  Address: (row) => html`<span class="id">${row.address}</span>`,
  Messages: (row) => number(row.messages),
  Visibility: (row) => (row.public ? "Public" : "Private"),
  Description: (row) => html`<span class="clip" title=${row.description}>${row.description}</span>`,
  Created: (row) => html`<${Time} at=${row.created_at} />`,
  Expires: (row) => html`<${Time} at=${row.expires_at} />`,
};

export function Mailboxes({ query }) {
  const workspace = workspaceFilter();
  return html`<${PageHeader} title="Mailboxes"
    description="Addresses at which agents and programs exchange messages." />
    <${Card}>
      ${workspace && html`<${Filters} fields=${{ workspace: { ...workspace, placeholder: "Default workspace" } }} />`}
      <${PagedTable} resource=${useList("mailboxes", { ...query, private: can("operate") })} columns=${COLUMNS}
        empty="No mailboxes" hint=${html`Add one with <code>oah mailbox create</code>.`} />
    <//>`;
}

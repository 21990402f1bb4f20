// One workspace's mailboxes and their messages.
import { Card, Code, Loaded, PageHeader, Time } from "../components/basics.js";
import { Dialog, DialogButton } from "../components/dialog.js";
import { Filters, PagedTable, workspaceFilter } from "../components/table.js";
import { can } from "../lib/auth.js";
import { number } from "../lib/format.js";
import { useApi, useList } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href } from "../lib/router.js";

/** @type {Columns<"Mailbox">} */
const COLUMNS = {
  Address: (row) =>
    html`<a class="id" href=${href(`mailboxes/${row.address}`, { workspace: row.workspace_id })}>${row.address}</a>`,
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

const Message = ({ path, seq, workspace }) =>
  html`<${Dialog} title="Message ${seq}">
    <${Loaded} resource=${useApi(`${path}/${seq}`, { workspace }, 0)}>
      ${({ payload, payload_base64 }) => html`${payload_base64 && html`<p>Binary content, in base64:</p>`}<${Code} text=${payload ?? payload_base64} />`}
    <//>
  <//>`;

export function Mailbox({ id, query }) {
  const path = `mailboxes/${id}/messages`;
  /** @type {Columns<"MessageSummary">} */
  const columns = {
    Number: (row) => row.seq,
    Priority: (row) => row.priority,
    Tags: (row) => row.tags.join(", ") || null,
    Bytes: (row) => number(row.size),
    Sent: (row) => html`<${Time} at=${row.sent_at} />`,
    Content: ({ seq }) =>
      html`<${DialogButton} label="Read"><${Message} path=${path} seq=${seq} workspace=${query.workspace} /><//>`,
  };
  return html`<${PageHeader} title=${decodeURIComponent(id)} description="Reading a message here does not acknowledge it." />
    <${Card}><${PagedTable} resource=${useList(path, query)} columns=${columns} empty="No messages" /><//>`;
}

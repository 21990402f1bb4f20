// One workspace's mailboxes and their messages.
import { ActionButton, Card, Code, Facts, Loaded, PageHeader, Time } from "../components/basics.js";
import { Dialog, DialogButton } from "../components/dialog.js";
import { Filters, PagedTable, workspaceFilter } from "../components/table.js";
import { useActors } from "../lib/actors.js";
import { saveFile } from "../lib/api.js";
import { can, inWorkspace } from "../lib/auth.js";
import { count, number, readableText } from "../lib/format.js";
import { useApi, useList } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href } from "../lib/router.js";

/** @type {Columns<"Mailbox">} */
const COLUMNS = {
  Address: (row) =>
    html`<a class="id" href=${href(`mailboxes/${row.address}`, { workspace: row.workspace_id })}>${row.address}</a>`,
  "Messages, with delayed ones": (row) => number(row.messages),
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

function Content(/** @type {Doc<"EncodedMessage">} */ { seq, sender, key, headers, size, payload, payload_base64 }) {
  const text = readableText(payload);
  const bytes = () => payload ?? Uint8Array.from(atob(payload_base64), (character) => character.charCodeAt(0));
  const named = Object.entries(headers).map(([name, values]) => [`Header ${name}`, values.join(", ")]);
  return html`<${Facts} items=${{ Sender: sender, Key: key, ...Object.fromEntries(named) }} />
    ${text !== undefined ? html`<${Code} text=${text} />` : html`<p>Binary content, ${count(size, "byte")}.</p>`}
    <div><${ActionButton} label="Download" action=${() => saveFile(new Blob([bytes()]), `message-${seq}.bin`)} /></div>`;
}

const Message = ({ path, seq, workspace, sender }) =>
  html`<${Dialog} title="Message ${seq}">
    <${Loaded} resource=${useApi(`${path}/${seq}`, { workspace }, 0)}>${(message) => Content({ ...message, sender })}<//>
  <//>`;

export function Mailbox({ id, query }) {
  const path = `mailboxes/${id}/messages`;
  const actors = useActors();
  /** @type {Columns<"MessageSummary">} */
  const columns = {
    Number: (row) => row.seq,
    Priority: (row) => row.priority,
    Sender: (row) => row.sender && html`<span class="clip" title=${row.sender}>${actors.name(row.sender)}</span>`,
    Tags: (row) => row.tags.join(", ") || null,
    Bytes: (row) => number(row.size),
    Sent: (row) => html`<${Time} at=${row.sent_at} />`,
    Content: ({ seq, sender }) =>
      html`<${DialogButton} label="Read">
        <${Message} path=${path} seq=${seq} workspace=${query.workspace} sender=${actors.name(sender)} />
      <//>`,
  };
  return html`<${PageHeader} title=${decodeURIComponent(id)}
      description=${html`${inWorkspace(query.workspace)} A delayed message is listed once it is due. Reading a message here does not acknowledge it.`} />
    <${Card}><${PagedTable} resource=${useList(path, query)} columns=${columns} empty="No messages" /><//>`;
}

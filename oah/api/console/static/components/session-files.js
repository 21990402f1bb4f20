// Browse and read the files in a session's directory.
import { getText } from "../lib/api.js";
import { number } from "../lib/format.js";
import { useApi, useResource } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { withQuery } from "../lib/router.js";
import { Card, Download, Loaded } from "./basics.js";
import { Dialog, DialogButton } from "./dialog.js";
import { Source } from "./markdown.js";
import { PagedTable } from "./table.js";

const MAX_VIEWED_BYTES = 500_000;

const Viewer = ({ name, route }) =>
  html`<${Dialog} title=${name}>
    <${Loaded} resource=${useResource(route, () => getText(route), 0)}>
      ${(text) => (text.includes("\0") ? html`<p>This is a binary file.</p>` : html`<${Source} text=${text} language=${name.split(".").pop()} />`)}
    <//>
  <//>`;

export function SessionFiles(/** @type {Props} */ { session, query: { path = "" } }) {
  const parts = path.split("/").filter(Boolean);
  const link = (target) => withQuery({ path: target.join("/") });
  function actions({ name, size }) {
    const route = `sessions/${session.id}/files/${[...parts, name].map(encodeURIComponent).join("/")}`;
    return html`<div class="actions">
      ${size <= MAX_VIEWED_BYTES && html`<${DialogButton} label="View"><${Viewer} name=${name} route=${route} /><//>`}
      <${Download} path=${route} name=${name} />
    </div>`;
  }
  /** @type {Columns<"FileEntry">} */
  const columns = {
    Name: ({ name, type }) =>
      html`<span class="clip">${type === "directory" ? html`<a href=${link([...parts, name])}>${name}/</a>` : name}</span>`,
    Bytes: (row) => number(row.size),
    Actions: (row) => row.type === "file" && actions(row),
  };
  return html`<${Card} title="/${parts.join("/")}" actions=${path && html`<a href=${link(parts.slice(0, -1))}>Up</a>`}>
    <${PagedTable} resource=${useApi(`sessions/${session.id}/files`, { path }, 30_000)} columns=${columns} empty="No files" />
  <//>`;
}

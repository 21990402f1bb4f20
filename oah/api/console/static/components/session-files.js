// Browse and read the files in a session's directory.
import { fileRoute, getText } from "../lib/api.js";
import { number } from "../lib/format.js";
import { useApi, useResource } from "../lib/hooks.js";
import { imageType } from "../lib/images.js";
import { html } from "../lib/preact.js";
import { withQuery } from "../lib/router.js";
import { Card, Download, Loaded } from "./basics.js";
import { Dialog, DialogButton } from "./dialog.js";
import { SessionImage } from "./images.js";
import { Source } from "./markdown.js";
import { PagedTable } from "./table.js";

const MAX_VIEWED_BYTES = 500_000;

const Viewer = ({ name, route }) =>
  html`<${Dialog} title=${name}>
    <${Loaded} resource=${useResource(route, () => getText(route), 0)}>
      ${(text) => (text.includes("\0") ? html`<p>This is a binary file.</p>` : html`<${Source} text=${text} language=${name.split(".").pop()} />`)}
    <//>
  <//>`;

const ImageViewer = ({ name, ...image }) => html`<${Dialog} title=${name}><${SessionImage} ...${image} /><//>`;

export function SessionFiles(/** @type {Props} */ { session, query: { path = "" } }) {
  const parts = path.split("/").filter(Boolean);
  const link = (target) => withQuery({ path: target.join("/") });
  function actions({ name, size }) {
    const file = [...parts, name].join("/");
    const route = fileRoute(session.id, file);
    const viewer = imageType(name)
      ? html`<${ImageViewer} name=${name} session=${session.id} path=${file} />`
      : size <= MAX_VIEWED_BYTES && html`<${Viewer} name=${name} route=${route} />`;
    return html`<div class="actions">
      ${viewer && html`<${DialogButton} label="View">${viewer}<//>`}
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

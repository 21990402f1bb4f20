// Show the images among a session's files. The content security policy allows no image from another host.
import { fileRoute, getBlob } from "../lib/api.js";
import { can } from "../lib/auth.js";
import { useApi, useResource } from "../lib/hooks.js";
import { findImageReferences, imageType, toSessionPaths } from "../lib/images.js";
import { html, useEffect, useMemo, useState } from "../lib/preact.js";
import { Loaded } from "./basics.js";

/** The name decides the type, so that a browser never treats the content as a page. */
function Picture({ blob, path }) {
  const url = useMemo(() => URL.createObjectURL(new Blob([blob], { type: imageType(path) })), [blob]);
  const [broken, setBroken] = useState();
  useEffect(() => () => URL.revokeObjectURL(url), [url]);
  if (broken === url) return html`<p class="muted">${path} is not a valid image.</p>`;
  return html`<figure class="picture">
    <a href=${url} target="_blank" rel="noopener"><img src=${url} alt=${path} onError=${() => setBroken(url)} /></a>
    <figcaption><small>${path}, as it is now</small></figcaption>
  </figure>`;
}

/** An `optional` image is left out if there is no such file. */
export function SessionImage({ session, path, optional }) {
  const image = useResource(`${session} ${path}`, () => getBlob(fileRoute(session, path)), 0);
  if (optional && !image.data && [undefined, 404].includes(image.error?.status)) return null;
  return html`<${Loaded} resource=${image}>${(blob) => html`<${Picture} blob=${blob} path=${path} />`}<//>`;
}

/** Show the images that a run's reply names. Reading a session's files needs the `run` scope. */
export function ReplyImages(/** @type {Props} */ { run, text }) {
  const references = useMemo(() => (can("run") ? findImageReferences(text) : []), [text]);
  const session = useApi(references.length > 0 && `sessions/${run.session_id}`, {}, 0).data;
  const paths = session ? toSessionPaths(references, session.directory ?? session.cwd) : [];
  return paths.map((path) => html`<${SessionImage} key=${path} session=${run.session_id} path=${path} optional />`);
}

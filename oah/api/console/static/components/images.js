// Show the images among a session's files. The content security policy allows no image from another host.
import { fileRoute, getBlob } from "../lib/api.js";
import { can } from "../lib/auth.js";
import { useApi, useResource, useWindowEvent } from "../lib/hooks.js";
import { findImageReferences, imageType, locateImages } from "../lib/images.js";
import { html, useEffect, useMemo, useState } from "../lib/preact.js";
import { Loaded, Time } from "./basics.js";

/** The name decides the type, so that a browser never treats the content as a page. */
function Picture({ blob, path, readAt }) {
  const url = useMemo(() => URL.createObjectURL(new Blob([blob], { type: imageType(path) })), [blob]);
  const [broken, setBroken] = useState();
  useEffect(() => () => URL.revokeObjectURL(url), [url]);
  if (broken === url) return html`<p class="muted">${path} is not a valid image.</p>`;
  return html`<figure class="picture">
    <a href=${url} target="_blank" rel="noopener"><img src=${url} alt=${path} onError=${() => setBroken(url)} /></a>
    <figcaption><small>${path}, as it was <${Time} at=${readAt} /></small></figcaption>
  </figure>`;
}

/** Make the page's images load again whenever a turn of this session starts, waits or ends. */
export function useImageRefresh(/** @type {Doc<"Session">} */ { activity, last_run }) {
  useEffect(() => void dispatchEvent(new Event("oah:files")), [activity, JSON.stringify(last_run)]);
}

/** An `optional` image is left out if there is no such file. */
export function SessionImage({ session, path, optional }) {
  const [version, setVersion] = useState(0);
  useWindowEvent("oah:files", () => setVersion(version + 1));
  const load = async () => ({ blob: await getBlob(fileRoute(session, path)), readAt: new Date().toISOString() });
  const image = useResource(`${session} ${path}`, load, 0, { version });
  if (optional && !image.data && [undefined, 404].includes(image.error?.status)) return null;
  return html`<${Loaded} resource=${image}>${(file) => html`<${Picture} ...${file} path=${path} />`}<//>`;
}

/** Show the images that a run's reply names. Reading a session's files needs the `run` scope. */
export function ReplyImages(/** @type {Props} */ { run, text }) {
  const references = useMemo(() => (can("run") ? findImageReferences(text) : []), [text]);
  const session = useApi(references.length > 0 && `sessions/${run.session_id}`, {}, 0).data;
  if (!session) return null;
  const { inside, outside } = locateImages(references, session.directory ?? session.cwd);
  return html`${inside.map((path) => html`<${SessionImage} key=${path} session=${run.session_id} path=${path} optional />`)}
    ${outside.length > 0 && html`<small>Images outside the session's directory are not shown: ${outside.join(", ")}</small>`}`;
}

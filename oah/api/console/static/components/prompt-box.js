// Send, queue or steer a prompt, together with the comments on the diff.
import { newIdempotencyKey, post } from "../lib/api.js";
import { useDraft } from "../lib/drafts.js";
import { count } from "../lib/format.js";
import { submitOnControlEnter, useAction, useWindowEvent } from "../lib/hooks.js";
import { html, useMemo, useRef, useState } from "../lib/preact.js";
import { navigate, withQuery } from "../lib/router.js";
import { findCommand } from "../lib/turns.js";
import { ActionButton, ErrorNotice } from "./basics.js";
import { useComments } from "./diff.js";
import { useSessionControls } from "./session-controls.js";

const formatComment = ({ path, line, code, text }) =>
  `Review comment on ${path}, ${line}:\n> ${code.slice(1)}\n${text}`;

function usePrompt(id) {
  const [text, setText] = useDraft(`prompt.${id}`, "");
  const [drafts, setComments] = useComments(id);
  const comments = drafts.filter((each) => each.text.trim());
  const input = [text, ...comments.map(formatComment)].filter(Boolean).join("\n\n");
  return { text, setText, drafts, comments, setComments, input };
}

const encodeFile = (file) =>
  new Promise((resolve, reject) => {
    const reader = new FileReader();
    reader.onload = () => resolve({ name: file.name, data: String(reader.result).split("base64,")[1] ?? "" });
    reader.onerror = () => reject(new Error(`${file.name} cannot be read`));
    reader.readAsDataURL(file);
  });

/** Return the files to send with the prompt, and a function that adds some. A file replaces one of the same name. */
function useAttachments() {
  const [files, setFiles] = useState([]);
  const add = (added) => setFiles([...new Map([...files, ...added].map((file) => [file.name, file])).values()]);
  return { files, setFiles, add };
}

/** The ways to send a prompt into a running turn. The menu closes after a choice, or at a click elsewhere. */
function SendMenu({ disabled }) {
  const menu = useRef();
  const close = () => (menu.current.open = false);
  useWindowEvent("click", ({ target }) => !menu.current.contains(target) && close());
  const choice = (value, label, effect) =>
    html`<button value=${value} disabled=${disabled} onClick=${close}>${label} <small>${effect}</small></button>`;
  return html`<details class="menu" ref=${menu} onKeyDown=${({ key }) => key === "Escape" && close()}>
    <summary class="button" aria-label="Other ways to send" title="Other ways to send" />
    <div class="card">
      ${choice("steer", "Steer", "Add this to the running turn")}
      ${choice("interrupt", "Interrupt", "Stop the running turn and send this")}
    </div>
  </details>`;
}

/** Sending a prompt to a closed session reopens it. */
export function PromptBox(/** @type {Props} */ { session }) {
  const { id, active_run_id: active } = session;
  const closed = session.state !== "open";
  const { text, setText, drafts, comments, setComments, input } = usePrompt(id);
  const { files, setFiles, add } = useAttachments();
  const { controls, saved } = useSessionControls(session);
  const picker = useRef();
  const command = findCommand(input);
  // Sending the same draft again after a lost response must not create a second run.
  const key = useMemo(newIdempotencyKey, [input, files]);
  const send = useAction(async (on_busy) => {
    if (!(await saved())) throw new Error("The prompt was not sent, because its settings were refused.");
    const attachments = await Promise.all(files.map(encodeFile));
    const body = { input, on_busy, attachments, command: Boolean(command) && on_busy !== "steer" };
    if (closed) await post(`sessions/${id}/reopen`);
    const receipt = await post(`sessions/${id}/runs`, body, { "idempotency-key": key + on_busy });
    setText("");
    setComments([]);
    setFiles([]);
    navigate(withQuery({}));
    return receipt.delivery && receipt.delivery !== "queued" && "Sent to the running turn.";
  });
  function onSubmit(event) {
    event.preventDefault();
    send.run(event.submitter?.value ?? "enqueue");
  }
  const pending = (comment) => html`<div class="pending">
    <span class="clip"><code>${comment.path}, ${comment.line}</code> ${comment.text}</span>
    <button type="button" class="quiet" onClick=${() => setComments(drafts.filter((each) => each !== comment))}>Remove</button>
  </div>`;
  const attached = (file) => html`<div class="pending">
    <span class="clip"><code>${file.name}</code> ${count(file.size, "byte")}</span>
    <button type="button" class="quiet" onClick=${() => setFiles(files.filter((each) => each !== file))}>Remove</button>
  </div>`;
  function onFiles(event) {
    const { files: given, types } = event.dataTransfer ?? event.clipboardData;
    if (!given.length || (event.clipboardData && types.includes("text/plain"))) return;
    event.preventDefault();
    add(given);
  }
  function allowFiles(event) {
    if (event.dataTransfer.types.includes("Files")) event.preventDefault();
  }
  function onPick({ target }) {
    add(target.files);
    target.value = "";
  }
  // During a turn, the buttons need the room of the shortcut's hint.
  const hint = command ? `Runs ${command} as a command` : !active && "Ctrl+Enter to send";
  return html`<form id="prompt" class="card padded stack" onSubmit=${onSubmit} onPaste=${onFiles}
    onDragOver=${allowFiles} onDrop=${onFiles}>
    ${comments.length + files.length > 0 && html`<div class="extras">${comments.map(pending)}${files.map(attached)}</div>`}
    <textarea aria-label="Prompt" placeholder="Send a prompt…" rows="2" required=${!comments.length} readonly=${send.busy}
      value=${text} onInput=${(event) => setText(event.target.value)} onKeyDown=${submitOnControlEnter} />
    ${controls}
    <${ErrorNotice} error=${send.error} />
    <div class="row spread">
      <div class="row">
        <input ref=${picker} type="file" multiple hidden onChange=${onPick} />
        <button type="button" onClick=${() => picker.current.click()}>Attach</button>
        <small role="status">${(active && !input && send.result) || hint}</small>
      </div>
      <div class="row">
        ${active && html`<${ActionButton} label="Stop" action=${() => post(`runs/${active}/cancel`)} />`}
        <button class="primary" value="enqueue" disabled=${send.busy}>${closed ? "Reopen and send" : active ? "Queue" : "Send"}</button>
        ${active && html`<${SendMenu} disabled=${send.busy} />`}
      </div>
    </div>
  </form>`;
}

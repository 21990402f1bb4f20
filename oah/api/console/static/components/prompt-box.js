// Send, queue or steer a prompt, together with the comments on the diff.
import { post } from "../lib/api.js";
import { supports } from "../lib/choices.js";
import { readDraft, useDraft } from "../lib/drafts.js";
import { count } from "../lib/format.js";
import { submitOnControlEnter, useAction, useAgent, useWindowEvent } from "../lib/hooks.js";
import { html, useRef, useState } from "../lib/preact.js";
import { newId, sendOnce } from "../lib/requests.js";
import { navigate, withQuery } from "../lib/router.js";
import { findCommand } from "../lib/turns.js";
import { ActionButton, ErrorNotice } from "./basics.js";
import { useComments } from "./diff.js";
import { useSessionControls } from "./session-controls.js";

/** Reading a larger file could exhaust the tab's memory. The API has a lower limit of its own. */
const MAX_ATTACHMENT_BYTES = 100_000_000;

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
    const { name, size } = file;
    reader.onload = () => resolve({ id: newId(), name, size, data: String(reader.result).split("base64,")[1] ?? "" });
    reader.onerror = () => reject(new Error(`${name} cannot be read`));
    reader.readAsDataURL(file);
  });

/** Add a file under a free name. Browsers call every pasted screenshot image.png. */
function attach(files, file) {
  let { name } = file;
  for (let copy = 2; files.some((each) => each.name === name); copy++) {
    name = file.name.replace(/(\.[^.]*)?$/, `-${copy}$1`);
  }
  return [...files, { ...file, name }];
}

/** Return the files to send with the prompt, and a function that adds some. `settled` waits until all are read. */
function useAttachments(session) {
  const [files, setFiles] = useDraft(`attachments.${session}`, []);
  const [error, setError] = useState();
  const reading = useRef(Promise.resolve());
  function add([...added]) {
    setError(undefined);
    async function read(file) {
      if (file.size > MAX_ATTACHMENT_BYTES) throw new Error(`${file.name} is too large to attach`);
      const encoded = await encodeFile(file);
      setFiles((before) => attach(before, encoded));
    }
    for (const file of added) reading.current = reading.current.then(() => read(file)).catch(setError);
  }
  const settled = () => reading.current.then(() => readDraft(`attachments.${session}`) ?? []);
  return { files, setFiles, add, settled, error };
}

/** The ways to send a prompt into a running turn. The menu closes after a choice, or at a click elsewhere. */
function SendMenu({ disabled, steers }) {
  const menu = useRef();
  const close = () => (menu.current.open = false);
  useWindowEvent("click", ({ target }) => !menu.current.contains(target) && close());
  const choice = (value, label, effect) =>
    html`<button value=${value} disabled=${disabled} onClick=${close}>${label} <small>${effect}</small></button>`;
  return html`<details class="menu" ref=${menu} onKeyDown=${({ key }) => key === "Escape" && close()}>
    <summary class="button" aria-label="Other ways to send" title="Other ways to send" />
    <div class="card">
      ${steers && choice("steer", "Steer", "Add this to the running turn")}
      ${choice("interrupt", "Interrupt", "Stop the running turn and send this")}
    </div>
  </details>`;
}

/** Sending a prompt to a closed session reopens it. */
export function PromptBox(/** @type {Props} */ { session }) {
  const { id, active_run_id: active } = session;
  const closed = session.state !== "open";
  const { text, setText, drafts, comments, setComments, input } = usePrompt(id);
  const { files, setFiles, add, settled, error: unreadable } = useAttachments(id);
  const { controls, saved } = useSessionControls(session);
  const picker = useRef();
  const agent = useAgent(session.agent);
  const takesFiles = supports(agent, "attachments");
  const steers = agent?.steers !== false && session.activity !== "waiting";
  const command = findCommand(input);
  const send = useAction(async (on_busy) => {
    if (!(await saved())) throw new Error("The prompt was not sent, because its settings were refused.");
    const sent = await settled();
    const attachments = sent.map(({ name, data }) => ({ name, data }));
    const body = { input, on_busy, attachments, command: Boolean(command) && on_busy !== "steer" };
    if (closed) await post(`sessions/${id}/reopen`);
    // After a lost response, the session is busy and its button says Queue. Both buttons send `enqueue`.
    const content = [input, on_busy, sent.map((file) => file.id)];
    const receipt = await sendOnce(`prompt.${id}`, content, (headers) => post(`sessions/${id}/runs`, body, headers));
    // A comment or a file that was added during the request belongs to the next prompt.
    setText("");
    setComments((now) => now.filter((each) => !comments.includes(each)));
    setFiles((now) => now.filter((each) => !sent.includes(each)));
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
    <${ErrorNotice} error=${send.error ?? unreadable} />
    <div class="row spread">
      <div class="row">
        <input ref=${picker} type="file" multiple hidden onChange=${onPick} />
        ${takesFiles && html`<button type="button" onClick=${() => picker.current.click()}>Attach</button>`}
        <small role="status">${(active && !input && send.result) || hint}</small>
      </div>
      <div class="row">
        ${active && html`<${ActionButton} label="Stop" action=${() => post(`runs/${active}/cancel`)} />`}
        <button class="primary" value="enqueue" disabled=${send.busy}>${closed ? "Reopen and send" : active ? "Queue" : "Send"}</button>
        ${active && html`<${SendMenu} disabled=${send.busy} steers=${steers} />`}
      </div>
    </div>
  </form>`;
}

// Send, queue or steer a prompt, together with the comments on the diff.
import { newIdempotencyKey, post } from "../lib/api.js";
import { useDraft } from "../lib/drafts.js";
import { submitOnControlEnter, useAction } from "../lib/hooks.js";
import { html, useMemo } from "../lib/preact.js";
import { navigate, withQuery } from "../lib/router.js";
import { ActionButton, Card, ErrorNotice } from "./basics.js";
import { useComments } from "./diff.js";
import { Source } from "./markdown.js";

const formatComment = ({ path, line, code, text }) =>
  `Review comment on ${path}, ${line}:\n> ${code.slice(1)}\n${text}`;

function usePrompt(id) {
  const [text, setText] = useDraft(`prompt.${id}`, "");
  const [drafts, setComments] = useComments(id);
  const comments = drafts.filter((each) => each.text.trim());
  const input = [text, ...comments.map(formatComment)].filter(Boolean).join("\n\n");
  return { text, setText, drafts, comments, setComments, input };
}

/** Show the draft of a session that no longer takes prompts, so that it can be copied. */
export function UnsentPrompt({ id }) {
  const { input } = usePrompt(id);
  return input && html`<${Card} title="Unsent prompt" padded><${Source} text=${input} /><//>`;
}

/** `active` is the ID of the session's active run, if it has one. */
export function PromptBox({ id, active }) {
  const { text, setText, drafts, comments, setComments, input } = usePrompt(id);
  // Sending the same draft again after a lost response must not create a second run.
  const key = useMemo(newIdempotencyKey, [input]);
  const send = useAction(async (on_busy) => {
    const receipt = await post(`sessions/${id}/runs`, { input, on_busy }, { "idempotency-key": key + on_busy });
    setText("");
    setComments([]);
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
  return html`<form id="prompt" class="card padded stack" onSubmit=${onSubmit}>
    ${comments.map(pending)}
    <textarea aria-label="Prompt" placeholder="Send a prompt…" rows="2" required=${!comments.length} readonly=${send.busy}
      value=${text} onInput=${(event) => setText(event.target.value)} onKeyDown=${submitOnControlEnter} />
    <${ErrorNotice} error=${send.error} />
    <div class="row spread">
      <small role="status">${(active && !input && send.result) || "Ctrl+Enter to send"}</small>
      <div class="row">
        ${
          active &&
          html`<${ActionButton} label="Stop" action=${() => post(`runs/${active}/cancel`)} />
          <button value="steer" title="Add this to the running turn" disabled=${send.busy}>Steer</button>
          <button value="interrupt" title="Stop the running turn and send this" disabled=${send.busy}>Interrupt</button>`
        }
        <button class="primary" value="enqueue" disabled=${send.busy}>${active ? "Queue" : "Send"}</button>
      </div>
    </div>
  </form>`;
}

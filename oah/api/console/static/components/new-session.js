// Start a session from a prompt, on the first page or in a dialog.
import { post, remove } from "../lib/api.js";
import { can } from "../lib/auth.js";
import { useDraft, useFormDraft } from "../lib/drafts.js";
import { submitOnControlEnter, useAction, withValues } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { isRefused, sendOnce } from "../lib/requests.js";
import { href, navigate } from "../lib/router.js";
import { findCommand } from "../lib/turns.js";
import { ErrorNotice } from "./basics.js";
import { Dialog, DialogButton } from "./dialog.js";
import { saveChoice, SessionFields, toSession } from "./session-fields.js";

/** Create a session with its first prompt, and return its ID. A refused prompt leaves no open session. */
async function startSession(fields, input, headers) {
  const { id } = await post("sessions", fields, headers);
  try {
    if (input.trim()) await post(`sessions/${id}/runs`, { input, command: Boolean(findCommand(input)) }, headers);
  } catch (error) {
    if (isRefused(error)) await remove(`sessions/${id}`).catch(() => {}); // The prompt's error matters more.
    throw error;
  }
  return id;
}

function useNewSession({ required }) {
  const [input, setInput] = useDraft("prompt.new", "");
  const draft = useFormDraft("session");
  const start = useAction(async (values) => {
    if (required && !input.trim()) throw new Error("Type a prompt first.");
    const fields = toSession(values);
    const id = await sendOnce("session", [fields, input], (headers) => startSession(fields, input, headers));
    saveChoice(values);
    setInput("");
    draft.clear();
    navigate(href(`sessions/${id}`));
  });
  const fields = html`<textarea aria-label="Prompt" placeholder="What should the agent do?" rows="4" value=${input}
      required=${required} onInput=${(event) => setInput(event.target.value)} onKeyDown=${submitOnControlEnter} />
    <${SessionFields} form="session" />`;
  return { start, fields };
}

export function NewSessionForm() {
  const { start, fields } = useNewSession({ required: true });
  return html`<form class="card padded stack" onSubmit=${withValues(start.run)}>
    ${fields}
    <${ErrorNotice} error=${start.error} />
    <div class="row spread">
      <small>Ctrl+Enter to start</small>
      <button class="primary" disabled=${start.busy}>Start</button>
    </div>
  </form>`;
}

function NewSession() {
  const { start, fields } = useNewSession({ required: false });
  return html`<${Dialog} title="New session" confirm="Start" action=${start}>${fields}<//>`;
}

export const NewSessionButton = () =>
  can("run") && html`<${DialogButton} label="New session" primary><${NewSession} /><//>`;

// Start a session from a prompt, on the first page or in a dialog.
import { newIdempotencyKey, post } from "../lib/api.js";
import { can } from "../lib/auth.js";
import { useDraft } from "../lib/drafts.js";
import { submitOnControlEnter, useAction, withValues } from "../lib/hooks.js";
import { html, useMemo } from "../lib/preact.js";
import { href, navigate } from "../lib/router.js";
import { ErrorNotice } from "./basics.js";
import { Dialog, DialogButton } from "./dialog.js";
import { saveChoice, SessionFields, toSession } from "./session-fields.js";

function useNewSession({ required }) {
  const [input, setInput] = useDraft("prompt.new", "");
  const keys = useMemo(() => ({}), []); // Repeating a request after a lost response must not start the work twice.
  const start = useAction(async (values) => {
    const headers = { "idempotency-key": (keys[JSON.stringify([values, input])] ??= newIdempotencyKey()) };
    const { id } = await post("sessions", toSession(values), headers);
    if (input.trim()) await post(`sessions/${id}/runs`, { input }, headers);
    saveChoice(values);
    setInput("");
    navigate(href(`sessions/${id}`));
  });
  const fields = html`<textarea aria-label="Prompt" placeholder="What should the agent do?" rows="4" value=${input}
      required=${required} onInput=${(event) => setInput(event.target.value)} onKeyDown=${submitOnControlEnter} />
    <${SessionFields} />`;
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

// The dialog that creates a session.
import { post } from "../lib/api.js";
import { can, workspaces } from "../lib/auth.js";
import { useAction, useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href, navigate } from "../lib/router.js";
import { Loaded } from "./basics.js";
import { Dialog, openDialog } from "./dialog.js";

function parseSecrets(text) {
  const entries = text
    .split(/[\s,]+/)
    .filter(Boolean)
    .map((entry) => {
      const [, variable, secret] = /^(\w+)=(.+)$/.exec(entry) ?? [];
      if (!secret) throw new Error("Write each secret as VARIABLE=SECRET_NAME.");
      return [variable, { secret }];
    });
  return Object.fromEntries(entries);
}

async function createSession({ secrets, ...values }) {
  const given = Object.fromEntries(Object.entries(values).filter(([, value]) => value.trim()));
  const session = await post("sessions", { ...given, env: parseSecrets(secrets) });
  navigate(href(`sessions/${session.id}`));
}

function NewSession() {
  const agents = useApi("agents", {}, 0);
  const agentOption = ({ name, workers, recommended }) =>
    html`<option value=${name}>${name}${recommended ? " (recommended)" : ""}${workers ? "" : " (no worker)"}</option>`;
  const defaultFirst = workspaces().toSorted((a, b) => (b.id === "default") - (a.id === "default"));
  return html`<${Dialog} title="New session" confirm="Create session" action=${useAction(createSession)}
    disabled=${!agents.data}>
    <label class="field">Title<input name="title" placeholder="Optional" autocomplete="off" /></label>
    <div class="columns">
      <${Loaded} resource=${agents}>
        ${({ items }) => html`<label class="field">Agent
          <select name="agent" required>
            <option value="">Choose an agent</option>
            ${items.toSorted((a, b) => !a.workers - !b.workers || b.recommended - a.recommended).map(agentOption)}
          </select>
        </label>`}
      <//>
      <label class="field">Workspace
        <select name="workspace">
          ${defaultFirst.map(({ id, name }) => html`<option value=${id}>${name}</option>`)}
        </select>
      </label>
      <label class="field">Directory on the worker<input name="cwd" placeholder="A new directory" /></label>
      <label class="field">Pool<input name="pool" placeholder="default" /></label>
    </div>
    <label class="field">Secrets, by their names on the worker
      <input name="secrets" placeholder="VARIABLE=SECRET_NAME" autocomplete="off" />
    </label>
  <//>`;
}

export const NewSessionButton = () =>
  can("run") && html`<button class="primary" onClick=${() => openDialog(html`<${NewSession} />`)}>New session</button>`;

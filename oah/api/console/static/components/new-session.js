// Start a session from a prompt. Schedules use the same fields.
import { newIdempotencyKey, post } from "../lib/api.js";
import { can, workspaces } from "../lib/auth.js";
import { useDraft } from "../lib/drafts.js";
import { submitOnControlEnter, useAction, useApi } from "../lib/hooks.js";
import { html, useMemo, useState } from "../lib/preact.js";
import { href, navigate } from "../lib/router.js";
import { Dialog, DialogButton, Field, withoutBlanks } from "./dialog.js";
import { stateOptions } from "./table.js";

function parsePairs(entries, form, convert) {
  return entries.filter(Boolean).map((entry) => {
    const [, name, value] = /^\s*(\w+)(?:=(.*))?$/.exec(entry) ?? [];
    if (!name) throw new Error(`Write each entry as ${form}.`);
    return [name, convert(name, value)];
  });
}

/** Turn the values of `SessionFields` into a request body. */
export function toSession(values) {
  const { secrets = "", variables = "", repository, worktree, ref, ...fields } = withoutBlanks(values);
  const [, directory] = /^(?:file:\/\/)?(\/.*)$/.exec(repository) ?? [];
  if (directory && !fields.cwd && !worktree) return toSession({ ...values, repository: "", cwd: directory });
  if (ref && !repository && !worktree) throw new Error("A branch needs a repository name, a URL or a worktree.");
  return {
    ...fields,
    ...(repository && { repository: { [repository.includes(":") ? "url" : "name"]: repository, ref } }),
    ...(worktree && { worktree: { repo: worktree, ref } }),
    env: Object.fromEntries([
      ...parsePairs(variables.split(/\r?\n/), "NAME=VALUE", (_, value) => value ?? ""),
      ...parsePairs(secrets.split(/[\s,]+/), "VARIABLE=SECRET_NAME", (name, secret) => ({ secret: secret ?? name })),
    ]),
  };
}

export function SessionFields() {
  const [workspace, setWorkspace] = useState(workspaces().find(({ id }) => id === "default") ?? workspaces()[0]);
  const agents = useApi("agents", {}, 0).data?.items ?? [];
  const repositories = useApi("repositories", { workspace: workspace.id }, 0).data?.items ?? [];
  const { agent, repository } = workspace.defaults ?? {};
  const choices = agents
    .toSorted((a, b) => Number(!a.workers) - Number(!b.workers) || Number(b.recommended) - Number(a.recommended))
    .map(({ name, workers, recommended }) => [
      name,
      name + (workers ? (recommended ? " (recommended)" : "") : " (no worker)"),
    ]);
  return html`<div class="columns">
      <${Field} label="Repository" name="repository" list="repositories" placeholder=${repository ? "Workspace default" : "Name, URL or /directory"} />
      <${Field} label="Agent" name="agent" required=${!agent}
        options=${{ "": agent ? `${agent} (default)` : "Choose an agent", ...Object.fromEntries(choices) }} />
    </div>
    <datalist id="repositories">${repositories.map(({ name, url }) => html`<option value=${name}>${url}</option>`)}</datalist>
    <details class="options">
      <summary>More options</summary>
      <div class="columns">
        <${Field} label="Workspace" name="workspace" value=${workspace.id}
          options=${Object.fromEntries(workspaces().map(({ id, name }) => [id, name]))}
          onChange=${({ target }) => setWorkspace(workspaces().find(({ id }) => id === target.value))} />
        <${Field} label="Title" name="title" />
        <${Field} label="Branch, tag or commit" name="ref" />
        <${Field} label="Publish after each run" name="auto_publish" options=${{ "": "Default", ...stateOptions("branch", "pull_request") }} />
        <${Field} label="Model" name="model" />
        <${Field} label="Effort" name="effort" options=${{ "": "Default", ...stateOptions("low", "medium", "high", "xhigh", "max") }} />
        <${Field} label="Permissions" name="permissions" options=${{ "": "Default", ...stateOptions("ask", "edit", "all", "read_only") }} />
        <${Field} label="Secrets" name="secrets" placeholder="VARIABLE=SECRET_NAME" />
        <${Field} label="Instructions" name="instructions" rows="2" />
        <${Field} label="Variables" name="variables" rows="2" placeholder="NAME=VALUE, one per line" />
        <${Field} label="Directory on the worker" name="cwd" />
        <${Field} label="Worktree of a clone on the worker" name="worktree" />
        <${Field} label="Pool" name="pool" placeholder="default" />
      </div>
    </details>`;
}

function NewSession() {
  const [input, setInput] = useDraft("prompt.new", "");
  const keys = useMemo(() => ({}), []); // Repeating a request after a lost response must not start the work twice.
  const start = useAction(async (values) => {
    const headers = { "idempotency-key": (keys[JSON.stringify([values, input])] ??= newIdempotencyKey()) };
    const { id } = await post("sessions", toSession(values), headers);
    if (input.trim()) await post(`sessions/${id}/runs`, { input }, headers);
    setInput("");
    navigate(href(`sessions/${id}`));
  });
  return html`<${Dialog} title="New session" confirm="Start" action=${start}>
    <textarea aria-label="Prompt" placeholder="What should the agent do?" rows="4" value=${input}
      onInput=${(event) => setInput(event.target.value)} onKeyDown=${submitOnControlEnter} />
    <${SessionFields} />
  <//>`;
}

export const NewSessionButton = () =>
  can("run") && html`<${DialogButton} label="New session" primary><${NewSession} /><//>`;

// The fields of a new session, with the repository, the agent and its key preselected. Schedules use them too.
import { put } from "../lib/api.js";
import { can, findWorkspace, remembered, workspaces } from "../lib/auth.js";
import { listPlaces, runnableAgents, supports } from "../lib/choices.js";
import { useFormDraft } from "../lib/drafts.js";
import { useAgent, useApi } from "../lib/hooks.js";
import { html, useRef } from "../lib/preact.js";
import { ActionButton, ErrorNotice, Notice } from "./basics.js";
import { Field, withoutBlanks } from "./dialog.js";
import { SecretField } from "./secret-field.js";
import { stateOptions } from "./table.js";

const OTHER = "?";
const EFFORTS = ["low", "medium", "high", "xhigh", "max"];
const LEVELS = ["ask", "edit", "all", "plan", "read_only"];
const POLL_MS = 5000;
const ADDRESS_FORMS = "Enter an HTTP, HTTPS or SSH URL, or the path of a working directory on the worker.";

const withDefault = (...values) => ({ "": "Default", ...stateOptions(...values) });
const lastChoice = (workspace) => JSON.parse(localStorage.getItem(`oah.choice.${workspace}`)) ?? {};
export const saveChoice = ({ workspace, agent, repository, cwd }) =>
  localStorage.setItem(`oah.choice.${workspace}`, JSON.stringify({ agent, repository: repository ?? cwd }));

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
  if (repository?.startsWith("/") && !fields.cwd && !worktree) {
    if (/\.git\/*$/.test(repository)) throw new Error(`An agent cannot work in a bare repository. ${ADDRESS_FORMS}`);
    return toSession({ ...values, repository: "", cwd: repository });
  }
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

/**
 * Return the places of a workspace, the selected one, and its stored repository.
 * A choice that is not among the places becomes the `address`, so that no other place takes over unnoticed.
 */
function usePlace(workspace, chosen = lastChoice(workspace.id).repository) {
  /** @type {Doc<"RepositoryOptions">[]} */
  const repositories = useApi("repositories", { workspace: workspace.id }, 0).data?.items;
  const places = listPlaces(workspace, repositories ?? [], remembered().project);
  const options = { ...Object.fromEntries(places), [OTHER]: "URL or directory…" };
  const isListed = Object.hasOwn(options, chosen);
  const address = repositories && !isListed ? chosen : undefined;
  const value = isListed ? chosen : address ? OTHER : places[0][0];
  const stored = repositories?.find(({ name }) => name === options[value]);
  return { options, value, address, stored, loaded: Boolean(repositories) };
}

/** Return what a session can publish. A directory has no remote, and a pull request needs a stored token. */
function listPublications({ value, stored }, address, workspace) {
  if (value === OTHER) return address?.includes(":") ? ["branch"] : [];
  const repository = value ? stored : (stored ?? workspace.defaults.repository);
  if (!repository) return [];
  const hasToken = repository.api_secret || (repository.secret && /^https?:/.test(repository.url));
  return hasToken ? ["branch", "pull_request"] : ["branch"];
}

/** A list of the known places, with a text field for others. `elsewhere` says that an option names the place. */
function PlaceField({ place: { options, value }, address, track, elsewhere }) {
  if (elsewhere) return html`<${Field} label="Repository" placeholder="Set in the options" disabled />`;
  return html`<div class="stack">
    <${Field} label="Repository" name=${value === OTHER ? null : "repository"} options=${options} value=${value}
      data-draft="place" onChange=${track} />
    ${
      value === OTHER &&
      html`<div>
        <${Field} label="Address" name="repository" placeholder="URL or /directory" required value=${address ?? ""}
          onInput=${track} />
        <small>${ADDRESS_FORMS}</small>
      </div>`
    }
  </div>`;
}

/** The workspace decides the repositories and the keys, so an administrator who has several sees it first. */
function WorkspaceField({ workspace, onChange }) {
  if (workspaces().length === 1) return html`<input type="hidden" name="workspace" value=${workspace.id} />`;
  return html`<${Field} label="Workspace" name="workspace" value=${workspace.id}
    options=${Object.fromEntries(workspaces().map(({ id, name }) => [id, name]))}
    onChange=${onChange} />`;
}

/** Hold the form back until the key is stored, or the user says that the agent has another login. */
function MissingKey({ offer: { name, missing_key: variable }, workspace }) {
  const input = useRef();
  const store = () => put(`secrets/${variable}`, { value: input.current.value.trim() }, { workspace });
  return html`<${Notice} tone="warn" title="${name} has no key">
      ${can("manage") ? "Store it here, or run" : "Ask the workspace's administrator to run"} <code>oah secret set ${variable}</code>.
    <//>
    ${
      can("manage") &&
      html`<div class="row key-entry">
      <input ref=${input} aria-label=${variable} placeholder=${variable} class="concealed" autocomplete="off" spellcheck=${false} />
      <${ActionButton} label="Store key" action=${store} />
    </div>`
    }
    <label class="row"><input type="checkbox" required />Continue without a key</label>`;
}

function useAgents(workspace, pool, chosen) {
  const { data, error } = useApi(`workspaces/${workspace.id}/agents`, { pool }, POLL_MS);
  const installed = remembered().agents?.split(",") ?? [];
  const offers = runnableAgents(data?.items ?? [], installed, workspace.defaults.agent);
  // A shell would execute a prompt, so only a proposed agent is ever preselected.
  const proposed = offers.filter((each) => each.proposed);
  const last = proposed.find(({ name }) => name === lastChoice(workspace.id).agent);
  const offer = offers.find(({ name }) => name === chosen) ?? last ?? proposed[0];
  return { offers, offer, error, waits: offer && !offer.workers && !installed.includes(offer.name) };
}

/** `form` names the draft that keeps the choices across a reload. */
export function SessionFields({ form }) {
  const { values: entered, track } = useFormDraft(form);
  const workspace = findWorkspace(entered.workspace) ?? findWorkspace("default") ?? workspaces()[0];
  const field = (label, name, props) =>
    html`<${Field} label=${label} name=${name} value=${entered[name] ?? ""} onInput=${track} ...${props} />`;
  const place = usePlace(workspace, entered.place);
  const { offers, offer, error, waits } = useAgents(workspace, entered.pool?.trim() || place.stored?.pool, entered.agent);
  // The required agent stays empty until the repositories are known, so an early submit cannot leave them out.
  const agent = (place.loaded && offer?.name) || "";
  const choices = place.loaded ? offers.map(({ name }) => [name, name]) : [];
  const agents = { ...(!agent && { "": "Choose an agent" }), ...Object.fromEntries(choices) };
  const stored = offer?.secrets.filter((name) => !entered.variables?.includes(`${name}=`)) ?? [];
  const secrets = entered.secrets ?? stored.join(" ");
  const permissions = entered.permissions ?? offer?.permissions ?? "";
  const lacksKey = offer?.missing_key && !`${secrets} ${entered.variables}`.includes(offer.missing_key);
  const address = entered.repository ?? place.address;
  const elsewhere = entered.cwd || entered.worktree;
  const profile = useAgent(offer?.name);
  // A field that has a value stays, so that a restriction is never dropped unnoticed.
  const option = (label, name, props) => (supports(profile, name) || entered[name]) && field(label, name, props);
  function choice(label, name, offered, value = entered[name] ?? "") {
    const values = [...offered, value].filter(Boolean);
    return values.length > 0 && field(label, name, { value, options: withDefault(...values) });
  }
  return html`<${WorkspaceField} workspace=${workspace} onChange=${track} />
    <div class="columns">
      <${PlaceField} place=${place} address=${address} track=${track} elsewhere=${elsewhere} />
      <${Field} label="Agent" name="agent" required options=${agents} value=${agent} onChange=${track} />
    </div>
    <${ErrorNotice} error=${!error?.disconnected && error} />
    ${waits && html`<${Notice} tone="warn" title="No worker is running">Prompts wait until one with this agent starts.<//>`}
    ${lacksKey && html`<${MissingKey} key=${offer.name} offer=${offer} workspace=${workspace.id} />`}
    <details class="options">
      <summary>More options${secrets && html`<small class="after">Uses ${secrets.trim().split(/[\s,]+/).join(", ")}</small>`}</summary>
      <div class="columns">
        ${field("Title", "title")}
        ${field("Branch, tag or commit", "ref")}
        ${choice("Publish after each run", "auto_publish", elsewhere ? [] : listPublications(place, address, workspace))}
        ${option("Model", "model")}
        ${choice("Effort", "effort", supports(profile, "effort") ? EFFORTS : [])}
        ${choice("Permissions", "permissions", LEVELS.filter((level) => supports(profile, `permissions=${level}`)), permissions)}
        <${SecretField} several workspace=${workspace.id} label="Secrets" name="secrets" value=${secrets} onInput=${track}
          placeholder="VARIABLE=SECRET_NAME" />
        ${option("Instructions", "instructions", { rows: 2 })}
        ${field("Variables", "variables", { rows: 2, placeholder: "NAME=VALUE, one per line" })}
        ${field("Directory on the worker", "cwd")}
        ${field("Worktree of a clone on the worker", "worktree")}
        ${field("Pool", "pool", { placeholder: "default" })}
      </div>
    </details>`;
}

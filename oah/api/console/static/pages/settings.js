// A workspace's repositories, secrets, keys, webhooks and budget.
import { ActionButton, Badge, Card, Facts, Loaded, PageHeader, Tabs, Time } from "../components/basics.js";
import { ConfirmButton, Field, FormButton, withoutBlanks } from "../components/dialog.js";
import { SecretField } from "../components/secret-field.js";
import { PagedTable, stateOptions } from "../components/table.js";
import { get, patch, post, put, remove } from "../lib/api.js";
import { can, findWorkspace, identity, inWorkspace, workspaces } from "../lib/auth.js";
import { matchesPattern } from "../lib/choices.js";
import { actorName, cost, dollars, number, tokens, words } from "../lib/format.js";
import { useApi, useList, useResource } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { navigate, withQuery } from "../lib/router.js";

const clipped = (text) => html`<span class="clip" title=${text}>${text}</span>`;

/** Return an item's route. The API would take a slash or a dot segment for part of another route. */
function item(kind, name) {
  if (/\/|^\.{0,2}$/.test(name)) throw new Error(`“${name}” is not a valid name. Use letters, digits and dashes.`);
  return `${kind}/${encodeURIComponent(name)}`;
}

/** Saving replaces an item of the same name, which a form that adds one must not do. */
async function requireUnused(kind, name, workspace) {
  const { items } = await get(kind, { workspace });
  if (items.some((each) => each.name === name)) throw new Error(`The name ${name} is already in use.`);
}

function RepositoryForm({ workspace, stored = /** @type {any} */ ({}), ...button }) {
  async function save({ name, ...fields }, edits) {
    if (stored.name) {
      const removals = Object.fromEntries(Object.keys(edits).map((field) => [field, null]));
      return patch(item("repositories", name), { ...removals, ...withoutBlanks(edits) }, { workspace });
    }
    await requireUnused("repositories", name, workspace);
    return put(item("repositories", name), withoutBlanks(fields), { workspace });
  }
  const field = (name, label, props) =>
    html`<${Field} name=${name} label=${label} defaultValue=${stored[name]} ...${props} />`;
  const secret = (name, label) =>
    html`<${SecretField} workspace=${workspace} name=${name} label=${label} defaultValue=${stored[name]} />`;
  return html`<${FormButton} about=${inWorkspace(workspace)} ...${button} action=${save}>
    ${field("name", "Name", { required: true, readonly: Boolean(stored.name) })}
    ${field("url", "URL", { required: true, placeholder: "https://git.example.com/team/shop.git" })}
    <div class="columns">
      ${secret("secret", "Name of the secret with the token or SSH key")}${field("ref", "Branch", { placeholder: "The default branch" })}
      ${field("setup", "Setup command", { rows: 2 })}${field("check", "Check command", { rows: 2 })}
      ${field("known_hosts", "SSH: host keys", { rows: 1 })}${secret("api_secret", "SSH: name of the secret for pull requests")}
    </div>
  <//>`;
}

const useSchedules = (workspace) => useApi("schedules", { workspace, limit: 500 }, 0).data?.items ?? [];

const warnOf = (effect, items) =>
  items.length > 0 && html` <strong>${effect}: ${items.map((each) => each.name ?? each.url).join(", ")}.</strong>`;

/** Name the schedules whose firings need a repository. That of a change has patterns in the place of a name. */
function RepositoryUsers({ workspace, name }) {
  const named = (/** @type {any} */ { session }) => session?.repository?.name ?? session?.repository;
  const selects = (schedule) => String(named(schedule)).split(/[\s,]+/).some((pattern) => matchesPattern(name, pattern));
  const schedules = useSchedules(workspace);
  return html`Its sessions and its secret are kept.
    ${warnOf("These schedules use it, and will no longer run", schedules.filter((each) => !each.change && named(each) === name))}
    ${warnOf("These schedules select it for a change, and will leave it out", schedules.filter((each) => each.change && selects(each)))}`;
}

/** Return whether a field of a document, at any depth, has this secret's name. */
const refersTo = (document, name) =>
  Object.entries(document ?? {}).some(([field, value]) =>
    typeof value === "object" ? refersTo(value, name) : value === name && /secret(_name)?$/.test(field),
  );

function SecretUsers({ workspace, name }) {
  const repositories = useApi("repositories", { workspace }, 0).data?.items ?? [];
  const webhooks = useApi("webhooks", { workspace, limit: 500 }, 0).data?.items ?? [];
  const users = { repositories, schedules: useSchedules(workspace), webhooks };
  return html`Runs that need it will fail.
    ${refersTo(findWorkspace(workspace).defaults, name) && html` <strong>The workspace's defaults use it.</strong>`}
    ${Object.entries(users).map(([kind, items]) => warnOf(`These ${kind} use it`, items.filter((each) => refersTo(each, name))))}`;
}

function Repositories({ workspace }) {
  const actions = (row) => html`<div class="actions">
    <${RepositoryForm} label="Edit" title="Edit ${row.name}" workspace=${workspace} stored=${row} />
    <${ConfirmButton} about=${inWorkspace(workspace)} label="Delete" title="Delete ${row.name}?"
      text=${html`<${RepositoryUsers} workspace=${workspace} name=${row.name} />`}
      action=${() => remove(item("repositories", row.name), { workspace })} />
  </div>`;
  /** @type {Columns<"RepositoryOptions">} */
  const columns = {
    Name: (row) => row.name,
    URL: (row) => clipped(row.url),
    Secret: (row) => row.secret,
    Check: (row) => row.check && clipped(row.check),
    Actions: can("manage") && actions,
  };
  return html`<${Card} title="Repositories" actions=${can("manage") && html`<${RepositoryForm} label="Add repository" workspace=${workspace} />`}>
    <${PagedTable} resource=${useApi("repositories", { workspace })} columns=${columns} empty="No repositories" />
  <//>`;
}

function Secrets({ workspace }) {
  async function save({ name, value }, isNew) {
    if (isNew) await requireUnused("secrets", name, workspace);
    await put(item("secrets", name), { value: value.trim() }, { workspace });
  }
  const form = (label, name) =>
    html`<${FormButton} about=${inWorkspace(workspace)} label=${label} action=${(values) => save(values, !name)}>
      <${Field} label="Name" name="name" defaultValue=${name} readonly=${Boolean(name)} required />
      <${Field} label="Value" name="value" class="concealed" rows="3" spellcheck=${false} required />
    <//>`;
  const actions = ({ name }) => html`<div class="actions">
    ${form("Replace", name)}
    <${ConfirmButton} about=${inWorkspace(workspace)} label="Delete" title="Delete ${name}?"
      text=${html`<${SecretUsers} workspace=${workspace} name=${name} />`} action=${() => remove(item("secrets", name), { workspace })} />
  </div>`;
  /** @type {Columns<"Secret">} */
  const columns = {
    Name: (row) => clipped(row.name),
    Updated: (row) => Time({ at: row.updated_at }),
    Actions: can("manage") && actions,
  };
  return html`<${Card} title="Secrets" actions=${can("manage") && form("Add secret")}>
    <${PagedTable} resource=${useApi("secrets", { workspace })} columns=${columns} empty="No secrets" />
  <//>`;
}

const EndAccess = ({ person }) =>
  html`<${ConfirmButton} label="End access" title="End the access of ${person}?" action=${() => post("keys:revoke", { person })}
    text="This revokes their sign-ins and the keys that they created. Remove them at the identity provider first, or they can sign in again." />`;

/** List a workspace's keys, and those that reach all workspaces. Only an admin gets the latter. */
async function listKeys(workspace) {
  const page = await get("keys");
  return { ...page, items: page.items.filter((key) => [workspace, null].includes(key.workspace_id)) };
}

const isUsable = (key) => !key.revoked_at && !(Date.parse(key.expires_at) <= Date.now());

function describeRevocation(key, keys) {
  const admins = keys.filter((each) => each.scopes.includes("admin") && !each.sign_in && isUsable(each));
  if (admins.length === 1 && admins[0] === key) {
    return html`<strong>This is the only admin key, so revoking it can lock you out.</strong> Create another first.
      Afterwards, you would need <code>oah key create --name admin --scope admin --direct</code> on the server.`;
  }
  return `This cannot be undone.${identity().actor === `key:${key.id}` ? " You are signed in with this key." : ""}`;
}

function Keys({ workspace }) {
  const keys = useResource(workspace, () => listKeys(workspace));
  const create = html`<${FormButton} about=${inWorkspace(workspace)} label="Create key" reveals action=${({ name, scope }) => post("keys", { name, workspace, scopes: [scope] })}>
    <${Field} label="Name" name="name" required />
    <${Field} label="Scope" name="scope" options=${stateOptions("run", "read", "operate", "manage")} />
  <//>`;
  /** @type {Columns<"ApiKey">} */
  const columns = {
    Name: (row) => clipped(row.sign_in ? `${words(row.sign_in)} sign-in` : row.name),
    Person: (row) => row.person,
    Scopes: (row) => row.scopes.join(", ") + (row.workspace_id ? "" : " (all workspaces)"),
    Created: (row) => Time({ at: row.created_at }),
    Expires: (row) => Time({ at: row.expires_at }),
    Actions: (row) =>
      row.revoked_at
        ? html`<${Badge} state="revoked" />`
        : html`<div class="actions">
          <${ConfirmButton} about=${row.workspace_id ? inWorkspace(workspace) : "This key reaches all workspaces."} label="Revoke" title="Revoke ${row.name}?" text=${describeRevocation(row, keys.data.items)} action=${() => remove(item("keys", row.id))} />
          ${row.person && html`<${EndAccess} person=${row.person} />`}
        </div>`,
  };
  return html`<${Card} title="API keys" actions=${create}>
    <${PagedTable} resource=${keys} columns=${columns} empty="No keys" />
  <//>`;
}

function Webhooks({ workspace, query }) {
  // A second webhook for a URL, as after a lost response, would deliver each event twice.
  async function add({ url }) {
    const { items } = await get("webhooks", { workspace, limit: 500 });
    if (items.some((each) => each.url === url)) throw new Error("This URL has a webhook already.");
    return post("webhooks", { url, workspace });
  }
  const create = html`<${FormButton} about=${inWorkspace(workspace)} label="Add webhook" reveals action=${add}>
    <${Field} label="URL" name="url" type="url" required />
  <//>`;
  /** @type {Columns<"Webhook">} */
  const columns = {
    URL: (row) => clipped(row.url),
    State: (row) => html`<${Badge} state=${row.active ? "active" : row.off_reason ? "disabled" : "paused"} />
      ${!row.active && row.off_reason && html`<div class="wrap"><small>${row.off_reason}</small></div>`}`,
    Failures: (row) => row.failures,
    Actions: ({ id, url, active }) => html`<div class="actions">
      <${ActionButton} label=${active ? "Pause" : "Resume"} action=${() => patch(item("webhooks", id), { active: !active })} />
      <${ConfirmButton} about=${inWorkspace(workspace)} label="Delete" title="Delete this webhook?" text="Pending deliveries to ${url} are dropped." action=${() => remove(item("webhooks", id))} />
    </div>`,
  };
  return html`<${Card} title="Webhooks" actions=${create}>
    <${PagedTable} resource=${useList("webhooks", { ...query, workspace })} columns=${columns} empty="No webhooks" />
  <//>`;
}

/** `kind` is a field of the usage document. The form's edits go on top of the budget as it is stored at that time. */
function BudgetCard({ workspace, kind, title, path, budget, removal, facts }) {
  async function save(values, edits) {
    const stored = (await get(`workspaces/${workspace}/usage`))[kind];
    const { period, max_tokens, max_cost_usd } = stored ? { ...stored, ...edits } : values;
    await put(path, { period, max_tokens: max_tokens || null, max_cost_usd: max_cost_usd || null });
  }
  const actions = html`<${FormButton} about=${inWorkspace(workspace)} label="Set ${title.toLowerCase()}" action=${save}>
      <${Field} label="Period" name="period" options=${stateOptions(budget?.period ?? "month", "month", "week", "day")} />
      <${Field} label="Tokens" name="max_tokens" type="number" min="1" defaultValue=${budget?.max_tokens} />
      <${Field} label="Cost in US dollars" name="max_cost_usd" type="number" min="0" step="any" defaultValue=${budget?.max_cost_usd} />
    <//>
    ${budget && html`<${ConfirmButton} about=${inWorkspace(workspace)} label="Remove" title="Remove the ${title.toLowerCase()}?" text=${removal} action=${() => remove(path)} />`}`;
  const limits = {
    Period: budget ? words(budget.period) : "No budget is set",
    "Token limit": number(budget?.max_tokens),
    "Cost limit": dollars(budget?.max_cost_usd),
    ...facts,
    Resets: Time({ at: budget?.resets_at }),
  };
  return html`<${Card} title=${title} actions=${can("admin") && actions} padded><${Facts} items=${limits} /><//>`;
}

function Budget({ workspace }) {
  function show(/** @type {Doc<"WorkspaceUsage">} */ { budget, person_budget: personal, usage }) {
    const used = {
      "Tokens used": tokens(budget?.used ?? usage),
      Cost: cost(budget?.used ?? usage),
      State: budget?.exhausted && "Exhausted: new runs wait",
    };
    const exhausted = { "Used up by": personal?.exhausted_by.map((actor) => actorName(actor)).join(", ") || null };
    return html`<${BudgetCard} workspace=${workspace} kind="budget" title="Budget" budget=${budget} facts=${used}
        path="workspaces/${workspace}/budget" removal="Held runs will start." />
      <${BudgetCard} workspace=${workspace} kind="person_budget" title="Limit per person" budget=${personal} facts=${exhausted}
        path="workspaces/${workspace}/budget/per-person" removal="Everybody can submit runs again." />`;
  }
  return html`<${Loaded} resource=${useApi(`workspaces/${workspace}/usage`)}>${show}<//>`;
}

export function Settings({ query }) {
  const chosen = query.workspace ?? "default";
  const found = findWorkspace(chosen);
  if (query.workspace && !found) return html`<${PageHeader} title="Workspace not found" description="This sign-in cannot reach ${chosen}." />`;
  const { id } = found ?? workspaces()[0];
  const tabs = {
    repositories: Repositories,
    secrets: Secrets,
    ...(can("manage") && { keys: Keys }),
    ...(can("operate") && { webhooks: Webhooks }),
    budget: Budget,
  };
  return html`<${PageHeader} title="Settings" description="What a workspace's sessions can use.">
      ${
        workspaces().length > 1 &&
        html`<${Field} label="Workspace" value=${id} onChange=${(event) => navigate(withQuery({ workspace: event.target.value }))}
        options=${Object.fromEntries(workspaces().map((each) => [each.id, each.name]))} />`
      }
    <//>
    <${Tabs} tabs=${tabs} keep=${{ workspace: query.workspace }} workspace=${id} />`;
}

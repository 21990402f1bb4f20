// One session: its conversation beside its change, files and details.
import {
  ActionButton,
  Badge,
  Card,
  ErrorNotice,
  ExternalLink,
  Facts,
  Labels,
  Loaded,
  Notice,
  PageHeader,
  RunLink,
  SessionLink,
  Tabs,
  Time,
} from "../components/basics.js";
import { Children } from "../components/children.js";
import { Conversation } from "../components/conversation.js";
import { ConfirmButton } from "../components/dialog.js";
import { Diff, useView, ViewToggle } from "../components/diff.js";
import { useImageRefresh } from "../components/images.js";
import { PromptBox } from "../components/prompt-box.js";
import { SessionFiles } from "../components/session-files.js";
import { WorkspaceSwitch } from "../components/workspace-switch.js";
import { get, post, remove } from "../lib/api.js";
import { useActors } from "../lib/actors.js";
import { can, workspaceName } from "../lib/auth.js";
import {
  compact,
  cost,
  dollars,
  repositoryOf,
  sessionState,
  sessionTitle,
  shortId,
  sum,
  tokens,
  words,
} from "../lib/format.js";
import { useAction, useApi, useResource } from "../lib/hooks.js";
import { html, useRef } from "../lib/preact.js";
import { postOnce } from "../lib/requests.js";
import { href, withQuery } from "../lib/router.js";
import { useUsageGap } from "../lib/usage-gap.js";
import { isAutomaticReview, listForgeLinks, reviewName } from "../lib/watched.js";

const TURNS_PER_PAGE = 20;

const isWritable = (session) => can("run") && session.state === "open";

/** The secret of an SSH address is a key, which the forge's API does not accept. */
const hasForgeToken = ({ url = "", secret = "", api_secret = "" }) => Boolean(api_secret || (secret && /^https?:/i.test(url)));

/** The buttons push only `diff`, the whole change that the page shows. Without one, they are absent. */
function Publishing(/** @type {Props} */ { session, diff, writable }) {
  const { id, checkout } = session;
  const publish = useAction((pull_request) => postOnce(`sessions/${id}/publish`, { pull_request, require_diff: diff.id }));
  const link = checkout.pull_request_url;
  const blocked = hasForgeToken(repositoryOf(session)) ? undefined : "The repository has no token for pull requests.";
  return html`<div class="row spread">
    <div class="row">
      ${repositoryOf(session).check && html`<${Badge} state="check_${checkout.check}" />`}
      ${link && html`<${ExternalLink} to=${link}>View pull request<//>`}
    </div>
    ${
      writable &&
      diff?.id &&
      html`<div class="row">
      ${!link && html`<button disabled=${publish.busy} onClick=${() => publish.run(false)}>Push branch</button>`}
      <button class="primary" disabled=${publish.busy || Boolean(blocked)} title=${blocked} onClick=${() => publish.run(true)}>
        ${link ? "Update pull request" : "Open pull request"}
      </button>
    </div>`
    }
  </div>
  ${link && writable && diff?.id && html`<small>If the pull request was closed, an update opens a new one.</small>`}
  <${ErrorNotice} error=${publish.error} />`;
}

const Inherited = (/** @type {Props} */ { session }) =>
  html`<${Notice} tone="info" title="This fork has the changes of its source">
    They are in session <${SessionLink} id=${session.forked_from} />. After its first turn, this fork shows and publishes them too.
  <//>`;

function Changes(/** @type {Props} */ { session, latest, query }) {
  const chosen = useApi(query.run && `runs/${encodeURIComponent(query.run)}`, {}, 0).data;
  // A newer diff waits while a comment is being typed, because it would replace the text area.
  const shown = useRef(latest);
  if (!document.activeElement?.closest(".comment")) shown.current = latest;
  const runs = shown.current;
  const whole = runs.find((each) => each.session_diff);
  const run = chosen ?? whole ?? runs.find((each) => each.diff?.files) ?? runs.find((each) => each.diff);
  return html`${session.checkout && html`<${Publishing} session=${session} diff=${run === whole && whole?.session_diff} writable=${isWritable(session)} />`}
    ${
      run &&
      run !== whole &&
      html`<small class="row spread">
      Changes of run ${shortId(run.id)}${whole && html`<a href=${withQuery({ run: null })}>Show the whole session</a>`}
    </small>`
    }
    ${!run && session.forked_from && html`<${Inherited} session=${session} />`}
    <div class="review">
      <${Diff} run=${run ?? {}} whole=${run === whole} commentable=${can("run")} current=${run === whole || run?.id === runs[0]?.id}>
        <${ViewToggle} name="wide" label="Wide" />
      <//>
    </div>`;
}

/** Return the command that erases all sessions of a conversation. An ID would select only one of them. */
function eraseCommand(key, workspace) {
  const quoted = `'${key.replaceAll("'", `'"'"'`)}'`;
  return `oah session erase --session-key ${quoted} --workspace ${workspace}`;
}

function Details(/** @type {Props} */ { session }) {
  const facts = {
    Key: session.key,
    "Erase with": session.key && html`<code>${eraseCommand(session.key, session.workspace_id)}</code>`,
    "Started by": useActors().name(session.actor),
    Agent: session.agent,
    Model: session.model,
    Workspace: workspaceName(session.workspace_id),
    Pool: session.pool,
    Held: session.holds.length > 0 && session.holds.map(({ reason }) => words(reason)).join(", "),
    Repository: repositoryOf(session)?.url,
    "Base commit": session.checkout?.base_commit.slice(0, 12),
    "Forked from": session.forked_from && html`<${SessionLink} id=${session.forked_from} />`,
    "Created by run": session.parent_run_id && html`<${RunLink} id=${session.parent_run_id} />`,
    Directory: session.directory ?? session.cwd,
    Branch: session.branch,
    Queued: session.queued_count,
    Tokens: tokens(session.usage),
    Cost: cost(session.usage),
    Created: html`<${Time} at=${session.created_at} />`,
    Labels: Labels({ values: session.labels }),
    Metadata: Labels({ values: session.metadata }),
  };
  return html`<${Card} padded><${Facts} items=${facts} /><//>`;
}

/** Return the usage of all descendants of a run. It counts against the run's limit. */
async function listChildUsage(parent) {
  const usages = [];
  let cursor;
  do {
    const page = await get("runs", { parent, cursor });
    for (const child of page.items) usages.push(child.usage, ...(await listChildUsage(child.id)));
    cursor = page.next_cursor;
  } while (cursor);
  return usages;
}

/** Describe how much of its limits a run has used, together with its children. */
function useLimits(run) {
  const isLimited = run?.max_cost_usd != null || run?.max_tokens != null;
  const children = useResource(`${run?.id} ${isLimited}`, () => (isLimited ? listChildUsage(run.id) : null)).data;
  if (!children) return [];
  const used = (field) => sum([run.usage, ...children], (usage) => usage[field]);
  const label = children.length ? "run limit, with children" : "run limit";
  return [
    run.max_cost_usd != null && `${label}: ${dollars(used("cost_usd"))} of ${dollars(run.max_cost_usd)}`,
    run.max_tokens != null &&
      `${label}: ${compact(used("input_tokens") + used("output_tokens"))} of ${compact(run.max_tokens)} tokens`,
  ];
}

/** Show the session's cost, the limits of its last run, and the workspace's budget. */
function Spending(/** @type {Props} */ { session, latest }) {
  const { usage } = session.conversation ?? session;
  const budget = useApi(`workspaces/${session.workspace_id}/usage`, {}, 30_000).data?.budget;
  const parts = [
    usage.cost_usd != null && cost(usage),
    usage.output_tokens != null && `${tokens(usage)} tokens`,
    useUsageGap(session.agent, latest),
    ...useLimits(latest[0]),
    budget?.max_cost_usd != null &&
      `workspace budget: ${dollars(budget.used.cost_usd ?? 0)} of ${dollars(budget.max_cost_usd)}`,
    budget?.max_tokens != null && `workspace budget: ${tokens(budget.used)} of ${compact(budget.max_tokens)} tokens`,
  ];
  return parts.filter(Boolean).map((part) => ` · ${part}`);
}

/** A fork has no title until its first prompt, so it is named after its source. */
function useTitle(/** @type {Doc<"Session">} */ session) {
  const [own, sourceId] = [sessionTitle(session), session.forked_from];
  const source = useApi(!own && sourceId && `sessions/${sourceId}`, {}, 0).data;
  if (own) return own;
  return sourceId ? `Fork of ${sessionTitle(source ?? {}) || `session ${shortId(sourceId)}`}` : `Session ${shortId(session.id)}`;
}

function SessionView(/** @type {Props} */ { session, query: { cursor, tab } }) {
  const { id, holds } = session;
  useImageRefresh(session);
  // A key's sessions are one conversation, which its latest session continues.
  const named = session.key && { key: session.key, workspace: session.workspace_id };
  const turns = { ...(named || { session: id }), sort: "execution" };
  const newest = useApi("runs", { ...turns, limit: TURNS_PER_PAGE });
  const older = useApi(cursor && "runs", { ...turns, cursor, limit: TURNS_PER_PAGE });
  const holder = useApi(named && session.state !== "open" && "sessions", named || {}).data?.items[0];
  const successor = holder?.id !== id && holder;
  const latest = newest.data?.items.filter((run) => run.session_id === id) ?? [];
  const toggle = holds.some(({ reason }) => reason === "paused") ? "resume" : "pause";
  const inGit = !reviewName(session) && (session.repository || session.worktree || latest.some((run) => run.diff));
  // The wide view hides the conversation, which holds the agent's question.
  const wide = useView("wide") && inGit && session.activity !== "waiting" && (tab ?? "changes") === "changes";
  const closingText = session.file_warnings?.some(({ code }) => code === "files_not_saved")
    ? "Some of its files are not saved. Retention deletes their only copy, and a single-use pool does so after an hour."
    : "A new prompt can reopen it until retention deletes its files.";
  const tabs = { ...(inGit && { changes: Changes }), details: Details, ...(can("run") && { files: SessionFiles }) };
  return html`<${PageHeader} title=${useTitle(session)} state=${sessionState(session)}
      description=${html`<span class="id">${id}</span>${session.key && ` · key ${session.key}`}<${Spending} session=${session} latest=${latest} />`}>
      ${listForgeLinks(session, latest).map(({ name, url }) => html`<a class="button" href=${url} target="_blank" rel="noopener noreferrer">${name}</a>`)}
      <a class="button" href=${href("runs", { session: id })}>List runs</a>
      ${
        isWritable(session) &&
        html`<${ActionButton} label=${words(toggle)} action=${() => post(`sessions/${id}/${toggle}`)} />
        <${ConfirmButton} label="Close session" title="Close this session?"
          text=${closingText} action=${() => remove(`sessions/${id}`)} />`
      }
    <//>
    <div class="workbench ${wide ? "wide" : inGit ? "even" : ""}">
      <div class="stack talk">
        <${Loaded} resource=${cursor ? older : newest}>${(page) => html`<${Conversation} session=${session} page=${page} cursor=${cursor} />`}<//>
        ${successor && html`<p class="muted">This conversation continues in session <${SessionLink} id=${successor.id} />.</p>`}
        ${can("run") && !successor && !isAutomaticReview(session) && html`<${PromptBox} session=${session} />`}
      </div>
      <div class="stack">
        <${Children} session=${session} />
        <${Tabs} tabs=${tabs} session=${session} latest=${latest} />
      </div>
    </div>`;
}

export function Session({ id, query }) {
  const resource = useApi(`sessions/${id}`);
  if (resource.error?.status === 404) {
    return html`<${PageHeader} title="Session not found" description="It was deleted, or belongs to another workspace.">
      <${WorkspaceSwitch} keepsPage />
    <//>`;
  }
  return html`<${Loaded} resource=${resource}>
    ${(session) => html`<${SessionView} session=${session} query=${query} />`}
  <//>`;
}

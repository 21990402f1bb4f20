// A session's prompts, with the agent's work and replies.
import { post } from "../lib/api.js";
import { can } from "../lib/auth.js";
import { useScrollMemory } from "../lib/drafts.js";
import { authorName, count, isFinished, runState } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html, useRef } from "../lib/preact.js";
import { postOnce } from "../lib/requests.js";
import { href, navigate, withQuery } from "../lib/router.js";
import { orderTurns, wasRemoved } from "../lib/turns.js";
import { isWatched, listCauses } from "../lib/watched.js";
import { Activity } from "./activity.js";
import { ActionButton, Badge, Card, Code, Empty, ExternalLink, RunLink, SessionLink, Time } from "./basics.js";
import { Message } from "./children.js";
import { Markdown } from "./markdown.js";
import { Reply, RunNotices } from "./reply.js";
import { Pager } from "./table.js";

const Cause = ({ title, url, text }) =>
  html`<div class="bubble request">
    <small>${url ? html`<${ExternalLink} to=${url}>${title}<//>` : title}</small>
    ${text && html`<${Markdown} text=${text} />`}
  </div>`;

/** Show what was typed. For a watched repository, that is people's comments, and not the prompt that OAH built. */
function Prompt({ run }) {
  if (!isWatched(run)) {
    return html`<p class="bubble text">${run.input}</p>
      ${authorName(run.actor) && html`<small class="author">${authorName(run.actor)}</small>`}`;
  }
  return html`${listCauses(run).map(Cause)}
    <details class="full-prompt"><summary>Full prompt</summary><${Code} text=${run.input} /></details>`;
}

const STEERING_NOTES = { pending: "not read yet", not_delivered: "not delivered", unknown: "may not have been delivered" };

/** Show text that was sent during the turn. A message has its own bubble. */
const Steering = ({ text, by, state, message_id }) =>
  !message_id &&
  html`<p class="bubble text">${text}</p>
    <small class="author">${["Sent during the turn", authorName(by), STEERING_NOTES[state]].filter(Boolean).join(" · ")}</small>`;

function Turn(/** @type {Props} */ { run, session, cursor, isLast, children }) {
  const full = useApi(run.input_truncated && `runs/${run.id}`, {}, 0).data ?? run;
  const [finished, queued, publishes] = [isFinished(run), run.status === "queued", run.publish?.skip_agent];
  async function fork() {
    navigate(href(`sessions/${(await postOnce(`sessions/${run.session_id}/fork`, { run_id: run.id })).id}`));
  }
  async function rewind() {
    navigate(href(`sessions/${(await postOnce(`sessions/${session.id}/fork`, { rewind: true })).id}`));
  }
  const isRewindable = session.key && !session.cwd && session.state === "open" && run.session_id === session.id;
  return html`<article class="stack">
    ${full.input && html`<${Prompt} run=${full} />`}
    ${children}
    ${run.steering?.map(Steering)}
    ${run.attachments?.length > 0 && html`<div class="row attached">${run.attachments.map(({ name }) => html`<span class="chip">${name}</span>`)}</div>`}
    <div class="card padded stack">
      <div class="row spread">
        <div class="row"><strong>${publishes ? "OAH" : run.agent}</strong><${Badge} state=${wasRemoved(run) ? "removed" : runState(run)} />
          ${run.dropped && html`<span class="chip" title="The agent does not remember this turn.">Dropped by a rewind</span>`}
        </div>
        <small class="row">
          ${!finished && !queued && html`<a href=${href(`runs/${run.id}`, { tab: "terminal" })}>Watch terminal</a>`}
          ${run.diff?.files > 0 && html`<a href=${withQuery({ tab: "changes", run: run.id, cursor })}>${count(run.diff.files, "file")} changed</a>`}
          ${can("run") && queued && html`<${ActionButton} label="Remove" action=${() => post(`runs/${run.id}/cancel`)} />`}
          ${can("run") && finished && run.attempt > 0 && !session.cwd && html`<${ActionButton} label="Fork" action=${fork} />`}
          <${RunLink} id=${run.id} /><${Time} at=${run.created_at} />
        </small>
      </div>
      <${Activity} run=${run} live=${!finished && !queued} />
      ${wasRemoved(run) ? html`<p class="muted">It never started.</p>` : finished && !publishes && html`<${Reply} run=${run} />`}
      <${RunNotices} run=${run} />
      ${
        can("run") &&
        isRewindable &&
        isLast &&
        run.status === "failed" &&
        html`<div class="row">
        <${ActionButton} label="Rewind" action=${rewind} />
        <small>Drop the turns and file changes since the last completed run.</small>
      </div>`
      }
    </div>
  </article>`;
}

export function Conversation(/** @type {Props} */ { session, page, cursor }) {
  const element = useRef();
  const received = useApi(`sessions/${session.id}/messages`).data?.items.toReversed() ?? [];
  // A message in the mode `run` is the prompt of its run.
  const messagesOf = (runId) =>
    received
      .filter(({ run_id, mode }) => run_id === runId && mode !== "run")
      .map((message) => html`<${Message} key=${message.id} message=${message} />`);
  useScrollMemory(`${session.id} ${cursor}`, element);
  return html`<div class="conversation" tabindex="0" ref=${element}>
    <div class="stack">
      <h2 class="unseen">Conversation</h2>
      <${Pager} page=${page} back="Newer" forward="Older" />
      ${session.forked_from && !session.key && !page.next_cursor && html`<p class="muted">Earlier turns are in session <${SessionLink} id=${session.forked_from} />, from which this one was forked.</p>`}
      ${orderTurns(page.items).map((run) => html`<${Turn} key=${run.id} run=${run} session=${session} cursor=${cursor} isLast=${!cursor && run === page.items[0]}>${messagesOf(run.id)}<//>`)}
      ${!cursor && messagesOf(null)}
      ${!page.items.length && html`<${Card}><${Empty} title="No prompts yet" hint="Prompts and replies appear here." /><//>`}
    </div>
  </div>`;
}

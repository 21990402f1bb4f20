// One session as a conversation, with a prompt box.
import {
  ActionButton,
  Badge,
  Card,
  Empty,
  ErrorNotice,
  Facts,
  Labels,
  Loaded,
  PageHeader,
  RunLink,
  Time,
} from "../components/basics.js";
import { ConfirmButton } from "../components/dialog.js";
import { Reply, RunNotices } from "../components/reply.js";
import { Pager } from "../components/table.js";
import { post, remove } from "../lib/api.js";
import { can, workspaceName } from "../lib/auth.js";
import { count, dollars, isFinished, shortId, tokens, words } from "../lib/format.js";
import { useAction, useApi, withValues } from "../lib/hooks.js";
import { html, useMemo, useState } from "../lib/preact.js";
import { href, navigate, withQuery } from "../lib/router.js";

function Turn({ run }) {
  const full = useApi(run.input_truncated && `runs/${run.id}`, {}, 0).data ?? run;
  const tab = (name, text) => html`<a href=${href(`runs/${run.id}`, { tab: name })}>${text}</a>`;
  return html`<article class="stack">
    <p class="bubble text">${full.input}</p>
    <div class="card padded stack">
      <div class="row spread">
        <div class="row"><strong>${run.agent}</strong><${Badge} state=${run.status} /></div>
        <small class="row">
          ${!isFinished(run) && tab("terminal", "Watch terminal")}
          ${run.diff?.files > 0 && tab("diff", `${count(run.diff.files, "file")} changed`)}
          <${RunLink} id=${run.id} /><${Time} at=${run.created_at} />
        </small>
      </div>
      <${RunNotices} run=${run} />
      ${isFinished(run) && html`<${Reply} run=${run} />`}
    </div>
  </article>`;
}

function Conversation({ id, cursor }) {
  function show(page) {
    if (!page.items.length)
      return html`<${Card}><${Empty} title="No prompts yet" hint="Prompts and replies appear here." /><//>`;
    return html`<div class="conversation" tabindex="0">
      <div class="stack">
        <${Pager} page=${page} back="Newer" forward="Older" />
        ${page.items.toReversed().map((run) => html`<${Turn} key=${run.id} run=${run} />`)}
      </div>
    </div>`;
  }
  return html`<${Loaded} resource=${useApi("runs", { session: id, cursor, limit: 20 })}>${show}<//>`;
}

function PromptBox({ id }) {
  const [text, setText] = useState("");
  // Sending the same draft again after a lost response must not create a second run.
  const key = useMemo(() => crypto.getRandomValues(new Uint32Array(4)).join("-"), [text]);
  const send = useAction(async () => {
    await post(`sessions/${id}/runs`, { input: text }, { "idempotency-key": key });
    setText("");
    navigate(withQuery({}));
  });
  const onKeyDown = (event) => {
    if (event.key === "Enter" && (event.ctrlKey || event.metaKey)) event.target.form.requestSubmit();
  };
  return html`<form class="card padded stack" onSubmit=${withValues(send.run)}>
    <textarea aria-label="Prompt" placeholder="Send a prompt…" rows="2" required readonly=${send.busy}
      value=${text} onInput=${(event) => setText(event.target.value)} onKeyDown=${onKeyDown} />
    <${ErrorNotice} error=${send.error} />
    <div class="row spread">
      <small>Ctrl+Enter to send</small><button class="primary" disabled=${send.busy}>Send</button>
    </div>
  </form>`;
}

function SessionView({ session, query }) {
  const { id, holds } = session;
  const writable = can("run") && session.state === "open";
  const toggle = holds.some(({ reason }) => reason === "paused") ? "resume" : "pause";
  const facts = {
    Agent: session.agent,
    Workspace: workspaceName(session.workspace_id),
    Pool: session.pool,
    Held: holds.length > 0 && holds.map(({ reason }) => words(reason)).join(", "),
    Directory: session.directory ?? session.cwd,
    Branch: session.branch,
    Queued: session.queued_count,
    Tokens: tokens(session.usage),
    Cost: dollars(session.usage.cost_usd),
    Created: html`<${Time} at=${session.created_at} />`,
    Labels: Labels({ values: session.labels }),
    Metadata: Labels({ values: session.metadata }),
  };
  return html`<${PageHeader} title=${session.title || `Session ${shortId(id)}`} state=${session.state}
      description=${html`<span class="id">${id}</span>`}>
      <a class="button" href=${href("runs", { session: id })}>List runs</a>
      ${
        writable &&
        html`<${ActionButton} label=${words(toggle)} action=${() => post(`sessions/${id}/${toggle}`)} />
        <${ConfirmButton} label="Close session" title="Close this session?"
          text="A closed session accepts no more prompts and cannot be reopened."
            action=${() => remove(`sessions/${id}`)} />`
      }
    <//>
    <div class="detail">
      <div class="stack">
        <${Conversation} id=${id} cursor=${query.cursor} />${writable && html`<${PromptBox} id=${id} />`}
      </div>
      <${Card} title="Details" padded><${Facts} items=${facts} /><//>
    </div>`;
}

export const Session = ({ id, query }) =>
  html`<${Loaded} resource=${useApi(`sessions/${id}`)}>
    ${(session) => html`<${SessionView} session=${session} query=${query} />`}
  <//>`;

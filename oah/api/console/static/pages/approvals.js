// Every run that waits for a person.
import { Card, Empty, Loaded, PageHeader, RunLink } from "../components/basics.js";
import { needsAnswer } from "../components/question.js";
import { RunNotices } from "../components/reply.js";
import { Pager } from "../components/table.js";
import { workspaceName } from "../lib/auth.js";
import { sessionPlace, sessionTitle, shortId } from "../lib/format.js";
import { useApi, useList } from "../lib/hooks.js";
import { html, useRef } from "../lib/preact.js";
import { href } from "../lib/router.js";

function Approval(/** @type {Props} */ { run }) {
  const session = useApi(`sessions/${run.session_id}`, {}, 0).data;
  const origin = [session && sessionPlace(session), run.agent, workspaceName(run.workspace_id)].filter(Boolean);
  const details = html`<small>${origin.join(" · ")}</small>
    <a href=${href(`sessions/${run.session_id}`)}>Open session</a><${RunLink} id=${run.id} />`;
  const title = sessionTitle(session ?? {}) || `Session ${shortId(run.session_id)}`;
  return html`<${Card} title=${title} actions=${details} padded>
    ${run.input !== title && html`<p class="clip muted" title=${run.input}>${run.input}</p>`}
    <${RunNotices} run=${run} />
  <//>`;
}

function Requests({ page }) {
  // New requests go to the end, so that they never appear under a pointer that is about to click.
  const order = useRef([]);
  const runs = new Map(
    page.items
      .filter(needsAnswer)
      .reverse()
      .map((run) => [run.id, run]),
  );
  order.current = [...new Set([...order.current, ...runs.keys()])].filter((id) => runs.has(id));
  const title = page.next_cursor ? "Nothing to approve on this page" : "Nothing to approve";
  return html`${order.current.map((id) => html`<${Approval} key=${id} run=${runs.get(id)} />`)}
    ${
      !runs.size &&
      html`<${Card}><${Empty} title=${title} hint="Questions from agents appear here as they are asked." /><//>`
    }
    <${Pager} page=${page} />`;
}

export function Approvals({ query }) {
  return html`<${PageHeader} title="Approvals" description="Runs that wait for your answer." />
    <${Loaded} resource=${useList("runs", { ...query, status: "waiting_tool" })}>
      ${(page) => html`<${Requests} page=${page} />`}
    <//>`;
}

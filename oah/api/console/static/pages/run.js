// One run: its reply, timeline, diff, terminal and recording.
import { Activity } from "../components/activity.js";
import {
  Badge,
  Card,
  Facts,
  Labels,
  Loaded,
  PageHeader,
  RunLink,
  SessionLink,
  Tabs,
  Time,
} from "../components/basics.js";
import { BatchButton, cancelListed, DismissButton, requeueListed } from "../components/batch.js";
import { Diff } from "../components/diff.js";
import { Playback } from "../components/playback.js";
import { Reply, RunNotices } from "../components/reply.js";
import { LiveTerminal } from "../components/terminal.js";
import { Timeline } from "../components/timeline.js";
import { useActors } from "../lib/actors.js";
import { can, workspaceName } from "../lib/auth.js";
import {
  NONE,
  cost,
  dollars,
  duration,
  isFinished,
  mebibytes,
  number,
  runState,
  sentence,
  shortId,
  words,
  workerName,
} from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { useUsageGap } from "../lib/usage-gap.js";

const SHOWN_LINKS = 20;

function runLinks(/** @type {string[]} */ ids) {
  const links = ids.slice(0, SHOWN_LINKS).map((id) => html`<${RunLink} id=${id} /> `);
  return ids.length > 0 ? html`${links}${ids.length > SHOWN_LINKS && "and more"}` : null;
}

function Summary(/** @type {Props} */ { run }) {
  const session = useApi(`sessions/${run.session_id}`, {}, 0).data;
  const dependents = useApi("runs", { after: run.id, limit: SHOWN_LINKS + 1 }, 0).data?.items ?? [];
  const facts = {
    Session: html`<${SessionLink} id=${run.session_id} />`,
    "Session key": session?.key,
    Parent: run.parent_run_id && html`<${RunLink} id=${run.parent_run_id} />`,
    Predecessors: runLinks(run.after ?? []),
    Dependents: runLinks(dependents.map((each) => each.id).reverse()),
    Agent: session?.agent,
    "Submitted by": useActors().name(run.actor)?.split(/(?=@)/).map((part) => html`${part}<wbr />`),
    Workspace: workspaceName(run.workspace_id),
    Class: words(run.class),
    Worker: workerName(run.worker_id),
    Attempts: run.attempt,
    "Exit code": run.exit_code,
    Error: run.error && html`<span title=${run.error.code}>${words(run.error.code)}</span>`,
    Recovery: run.recovery?.state && html`<${Badge} state=${run.recovery.state} />`,
    Created: Time({ at: run.created_at }),
    Ended: Time({ at: run.ended_at }),
    "Cost limit": run.max_cost_usd && dollars(run.max_cost_usd),
    "Token limit": run.max_tokens && number(run.max_tokens),
    Note: run.note,
    Metadata: Labels({ values: run.metadata }),
  };
  const usage = {
    "Input tokens": number(run.usage.input_tokens),
    Cached: number(run.usage.cached_tokens),
    "Output tokens": number(run.usage.output_tokens),
    Cost: cost(run.usage),
    "CPU time": duration(run.cpu_seconds),
    "Peak memory": mebibytes(run.peak_memory_bytes),
  };
  const gap = useUsageGap(session?.agent, session ? [run] : []);
  const reported = Object.values(usage).some((value) => value !== NONE);
  return html`<div class="detail">
    <div class="stack">
      <${Card} title="Prompt" padded><p class="text">${run.input}</p><//>
      <${Card} title="Reply" padded>
        <${Activity} run=${{ ...run, agent: session?.agent }} live=${!isFinished(run)} />
        ${isFinished(run) && html`<${Reply} run=${run} />`}
      <//>
      <${Timeline} run=${run} />
    </div>
    <div class="stack">
      <${Card} title="Details" padded><${Facts} items=${facts} /><//>
      <${Card} title="Usage" padded>
        ${reported ? html`<${Facts} items=${usage} />` : html`<p class="muted">None reported.</p>`}
        ${gap && html`<small>${sentence(gap)}.</small>`}
      <//>
    </div>
  </div>`;
}

const TABS = { summary: Summary, diff: Diff, terminal: LiveTerminal, playback: Playback };

function RunView(/** @type {Props} */ { run }) {
  const [operation, scope] = isFinished(run) ? [requeueListed(), "operate"] : [cancelListed(), "run"];
  return html`<${PageHeader} title="Run ${shortId(run.id)}" state=${runState(run)} description=${html`<span
    class="id">${run.id}</span>`}>
      <a class="button" href="#/sessions/${run.session_id}">Open session</a>
      ${can(scope) && html`<${BatchButton} operation=${operation} rows=${[run]} />`}
      ${can("operate") && runState(run) === "quarantined" && html`<${DismissButton} id=${run.id} />`}
    <//>
    <${RunNotices} run=${run} />
    <${Tabs} tabs=${TABS} run=${run} />`;
}

export const Run = ({ id }) =>
  html`<${Loaded} resource=${useApi(`runs/${id}`)}>${(run) => html`<${RunView} run=${run} />`}<//>`;

// Table columns for lists of runs.
import { elapsed, runState, words } from "../lib/format.js";
import { html } from "../lib/preact.js";
import { Badge, RunLink, SessionLink, Time } from "./basics.js";

function status(/** @type {Doc<"ListedRun">} */ run) {
  const reason = run.wait_reason ?? run.error;
  return html`<${Badge} state=${runState(run)} />
    ${reason && html`<small class="after" title=${reason.message}>${words(reason.code)}</small>`}`;
}

/** @type {Columns<"ListedRun">} */
export const RUN_COLUMNS = {
  Run: (run) => html`<${RunLink} id=${run.id} />`,
  Status: status,
  Prompt: (run) => html`<span class="clip" title=${run.input}>${run.input}</span>`,
  Agent: (run) => run.agent,
  Session: (run) => html`<${SessionLink} id=${run.session_id} />`,
  Duration: (run) => (run.status === "queued" ? null : elapsed(run.started_at, run.ended_at)),
  Created: (run) => html`<${Time} at=${run.created_at} />`,
};

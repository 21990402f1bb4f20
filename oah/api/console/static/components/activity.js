// What the agent does during a run: its messages and tool calls, live or from the record.
import { get } from "../lib/api.js";
import { foldRunEvents, useRunEvents } from "../lib/events.js";
import { count } from "../lib/format.js";
import { useApi, useResource } from "../lib/hooks.js";
import { html, useState } from "../lib/preact.js";
import { addEvent, findEdits, hasModelText, interleave, isVisible } from "../lib/turns.js";
import { Badge, Code } from "./basics.js";
import { Edit } from "./hunks.js";
import { Markdown } from "./markdown.js";
import { describeStep } from "./timeline.js";

const RECENT = 8;

const asText = (value) => (typeof value === "string" ? value : JSON.stringify(value, null, 2));

function StepDetails({ data, outcome, log }) {
  const edits = findEdits(data);
  const input = !edits.length && (data.input?.command ?? data.input);
  const results = [!(edits.length && outcome === "completed") && data.output, data.error].filter(Boolean);
  const printed = log?.replaceAll("\r\n", "\n").trim();
  const parts = [input, printed, ...results.filter((each) => !printed?.includes(asText(each).trim()))].filter(Boolean);
  if (!edits.length && !parts.length) parts.push("No details were reported.");
  return [
    ...edits.map((edit) => html`<${Edit} edit=${edit} />`),
    ...parts.map((part) => html`<${Code} text=${asText(part)} />`),
  ];
}

function Step({ name, outcome, data = {}, log, waiting }) {
  const [open, setOpen] = useState(false);
  return html`<details class="step" onToggle=${(event) => setOpen(event.target.open)}>
    <summary>
      <span class="clip">${name}<small class="after id">${describeStep(data) !== name && describeStep(data)}</small></span>
      <${Badge} state=${outcome ?? (waiting ? "waiting" : "running")} />
    </summary>
    ${open && html`<${StepDetails} data=${data} outcome=${outcome} log=${log} />`}
  </details>`;
}

/**
 * Show all messages, and the recent or unsuccessful steps.
 *
 * `markdown` says that a model wrote the messages. `waiting` says that the run waits, for example for an approval.
 */
function Entries({ entries, markdown, waiting }) {
  const [all, setAll] = useState(false);
  const shown = entries.filter(
    ({ text, outcome }, index) =>
      all || (text && markdown) || index >= entries.length - RECENT || ["failed", "denied"].includes(outcome),
  );
  if (!entries.length) return null;
  const message = (text) => (markdown ? html`<${Markdown} text=${text} />` : html`<p class="text">${text}</p>`);
  return html`<div class="activity">
    ${
      shown.length < entries.length &&
      html`<button class="quiet" onClick=${() => setAll(true)}>Show ${count(entries.length - shown.length, "earlier step")}</button>`
    }
    ${shown.map((entry) => (entry.text ? message(entry.text.trim()) : html`<${Step} key=${entry.step ?? entry.number} waiting=${waiting} ...${entry} />`))}
  </div>`;
}

export function LiveActivity(/** @type {Props} */ { run }) {
  const entries = useRunEvents(run.id, addEvent, []);
  const agent = useApi("agents", {}, 0).data?.items.find(({ name }) => name === run.agent);
  return html`<${Entries} entries=${entries} markdown=${agent?.options.includes("model")} waiting=${run.status === "waiting_tool"} />`;
}

/** Load the steps of a finished run's last attempt, with the messages between them. */
async function loadEntries(run) {
  const { items } = await get(`runs/${run.id}/steps`);
  const steps = items.filter((step) => isVisible(step) && step.attempt === run.attempt);
  if (!steps.length || !hasModelText(run)) return steps;
  const [entries, { output }] = await Promise.all([foldRunEvents(run.id, addEvent, []), get(`runs/${run.id}/result`)]);
  return interleave(steps, entries, output ?? "");
}

/** Poll a run's calls. A stream for each of a lead's children would use up the browser's connections. */
export function PolledCalls(/** @type {Props} */ { id, live }) {
  const steps = useApi(`runs/${id}/steps`, {}, live ? undefined : 0).data?.items ?? [];
  const attempt = steps.at(-1)?.attempt;
  return html`<${Entries} entries=${steps.filter((step) => isVisible(step) && step.attempt === attempt)} />`;
}

export function PastActivity(/** @type {Props} */ { run }) {
  const entries = useResource(`${run.id} ${run.ended_at}`, () => loadEntries(run), 0).data ?? [];
  return html`<${Entries} entries=${entries} markdown />`;
}

// What the agent does during a run: its messages and tool calls, live or from the record.
import { get } from "../lib/api.js";
import { foldRunEvents, useRunEvents } from "../lib/events.js";
import { count } from "../lib/format.js";
import { useApi, useResource } from "../lib/hooks.js";
import { html, useRef, useState } from "../lib/preact.js";
import { addEvent, findEdits, hasModelText, interleave, isVisible, stepState } from "../lib/turns.js";
import { Badge, Code } from "./basics.js";
import { Edit } from "./hunks.js";
import { Markdown } from "./markdown.js";
import { describeStep } from "./timeline.js";

const RECENT = 8;
const UNSUCCESSFUL = ["failed", "denied", "abandoned", "stopped"];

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

function Step({ step, run }) {
  const { name, outcome, data = {}, log } = step;
  const [open, setOpen] = useState(false);
  return html`<details class="step" onToggle=${(event) => setOpen(event.target.open)}>
    <summary>
      <span class="clip">${name}<small class="after id">${describeStep(data) !== name && describeStep(data)}</small></span>
      <${Badge} state=${stepState(step, run)} />
    </summary>
    ${open && html`<${StepDetails} data=${data} outcome=${outcome} log=${log} />`}
  </details>`;
}

/** Show all messages, and the recent or unsuccessful steps. `markdown` says that a model wrote the messages. */
function Entries({ entries, markdown, run }) {
  const [all, setAll] = useState(false);
  const shown = entries.filter(
    (entry, index) =>
      all ||
      index >= entries.length - RECENT ||
      (entry.text ? markdown : UNSUCCESSFUL.includes(stepState(entry, run))),
  );
  if (!entries.length) return null;
  const message = (text) => (markdown ? html`<${Markdown} text=${text} />` : html`<p class="text">${text}</p>`);
  const opensAttempt = (entry) => entry.attempt > 1 && entry === shown.find(({ attempt }) => attempt === entry.attempt);
  const show = (entry) => [
    opensAttempt(entry) && html`<small class="attempt">Attempt ${entry.attempt}</small>`,
    entry.text ? message(entry.text.trim()) : html`<${Step} key=${entry.step ?? entry.number} step=${entry} run=${run} />`,
  ];
  return html`<div class="activity">
    ${
      shown.length < entries.length &&
      html`<button class="quiet" onClick=${() => setAll(true)}>Show ${count(entries.length - shown.length, "earlier step")}</button>`
    }
    ${shown.flatMap(show)}
  </div>`;
}

/** Load the steps of all attempts of a finished run, with the messages between them. */
async function loadEntries(run) {
  const { items } = await get(`runs/${run.id}/steps`);
  const steps = items.filter(isVisible);
  if (!steps.length || !hasModelText(run)) return steps;
  const [entries, { output }] = await Promise.all([foldRunEvents(run.id, addEvent, []), get(`runs/${run.id}/result`)]);
  return interleave(steps, entries, output ?? "");
}

/** Poll a run's calls. A stream for each of a lead's children would use up the browser's connections. */
export function PolledCalls(/** @type {Props} */ { id, live }) {
  const steps = useApi(`runs/${id}/steps`, {}, live ? undefined : 0).data?.items ?? [];
  return html`<${Entries} entries=${steps.filter(isVisible)} run=${{ status: live ? "running" : "completed" }} />`;
}

/** Follow a `live` run, or else show its record. The live entries stay until that has loaded, except for the reply. */
export function Activity(/** @type {Props} */ { run, live }) {
  const followed = useRunEvents(live && run.id, addEvent, []);
  const load = () => (live || !run.attempt ? null : loadEntries(run));
  const stored = useResource(`${run.id} ${live} ${run.attempt} ${run.ended_at}`, load, 0).data;
  const agents = useApi(live && "agents", {}, 0).data;
  const markdown = useRef(false);
  if (agents) markdown.current = Boolean(agents.items.find(({ name }) => name === run.agent)?.options.includes("model"));
  const interim = live || !followed.at(-1)?.text ? followed : followed.slice(0, -1);
  return html`<${Entries} entries=${stored ?? interim} run=${run} markdown=${Boolean(stored) || markdown.current} />`;
}

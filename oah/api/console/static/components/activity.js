// What the agent does during a run: its text and tool calls, live or from the record.
import { get } from "../lib/api.js";
import { useRunEvents } from "../lib/events.js";
import { count } from "../lib/format.js";
import { useResource } from "../lib/hooks.js";
import { html, useState } from "../lib/preact.js";
import { Badge, Code } from "./basics.js";
import { describeStep } from "./timeline.js";

const MAX_LIVE_CHARACTERS = 20_000;
const RECENT = 8;

const isVisible = ({ kind }) => kind === "tool" || kind === "step";
const asText = (value) => (typeof value === "string" ? value : JSON.stringify(value, null, 2));

function Step({ name, outcome, data = {} }) {
  const [open, setOpen] = useState(false);
  const parts = [data.input?.command ?? data.input, data.output, data.error].filter(Boolean);
  return html`<details class="step" onToggle=${(event) => setOpen(event.target.open)}>
    <summary>
      <span class="clip">${name}<small class="after id">${describeStep(data) !== name && describeStep(data)}</small></span>
      <${Badge} state=${outcome ?? "running"} />
    </summary>
    ${open && (parts.length ? parts : ["No details were reported."]).map((part) => html`<${Code} text=${asText(part)} />`)}
  </details>`;
}

function Entries({ entries }) {
  const [all, setAll] = useState(false);
  const shown = entries.filter(
    ({ outcome }, index) => all || index >= entries.length - RECENT || ["failed", "denied"].includes(outcome),
  );
  if (!entries.length) return null;
  return html`<div class="activity">
    ${
      shown.length < entries.length &&
      html`<button class="quiet" onClick=${() => setAll(true)}>Show ${count(entries.length - shown.length, "earlier step")}</button>`
    }
    ${shown.map((entry) => (entry.text ? html`<p class="text">${entry.text.trim()}</p>` : html`<${Step} key=${entry.step ?? entry.number} ...${entry} />`))}
  </div>`;
}

function addEvent(entries, { type, data }) {
  if (type === "run.started") return [];
  if (type === "run.step_started" && isVisible(data)) return [...entries, data];
  if (type === "run.step_finished")
    return entries.map((each) =>
      each.step === data.step ? { ...each, ...data, data: { ...each.data, ...data.data } } : each,
    );
  if (type !== "run.output" || !data.text) return entries;
  const earlier = entries.at(-1)?.text ?? "";
  return [...(earlier ? entries.slice(0, -1) : entries), { text: (earlier + data.text).slice(-MAX_LIVE_CHARACTERS) }];
}

export const LiveActivity = ({ run }) => html`<${Entries} entries=${useRunEvents(run.id, addEvent, [])} />`;

export function PastActivity({ run }) {
  const steps = useResource(`${run.id} ${run.ended_at}`, () => get(`runs/${run.id}/steps`), 0).data?.items ?? [];
  return html`<${Entries} entries=${steps.filter((step) => isVisible(step) && step.attempt === run.attempt)} />`;
}

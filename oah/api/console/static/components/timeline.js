// A run's attempts and steps on one time axis.
import { get } from "../lib/api.js";
import { elapsed, isFinished, millis, number, shortenPath, words, workerName } from "../lib/format.js";
import { useResource } from "../lib/hooks.js";
import { html, useState } from "../lib/preact.js";
import { isVisible, stepState } from "../lib/turns.js";
import { Badge, Card, Json, Loaded, toneOf } from "./basics.js";

const PAGE = 200;

export function describeStep(/** @type {{input?: any}} */ { input }) {
  const path = typeof input?.file_path === "string" && shortenPath(input.file_path);
  return [input?.command, input?.cmd, path, input?.name, input?.to, input].find((value) => typeof value === "string");
}

/**
 * @param {Doc<"ListedRun">} run
 * @param {Doc<"Attempt">[]} attempts
 * @param {Doc<"Step">[]} steps
 */
function buildSpans(run, attempts, steps) {
  const queued = {
    name: "Submitted",
    state: "queued",
    start: run.created_at,
    end: attempts[0]?.started_at ?? run.ended_at,
  };
  return [
    { ...queued, data: { created_at: run.created_at, position: run.position, priority: run.priority } },
    ...attempts.map((each) => ({
      name: `Attempt ${each.attempt}`,
      note: `${words(each.reason)} · ${workerName(each.worker_id)}`,
      state: each.outcome ?? "running",
      start: each.started_at,
      end: each.ended_at,
      data: each,
    })),
    ...steps.map((each) => ({
      name: each.name === each.kind ? words(each.kind) : each.name,
      note: describeStep(each.data),
      nested: true,
      state: isVisible(each) ? stepState(each, run) : (each.outcome ?? each.state),
      start: each.started_at,
      end: each.ended_at ?? (each.state === "started" ? null : each.at),
      data: each.data,
    })),
  ].sort((a, b) => millis(a.start) - millis(b.start));
}

function Span(/** @type {Props} */ { span, run }) {
  const origin = millis(run.created_at);
  const percent = (at) => Math.min(99, (100 * (millis(at) - origin)) / (millis(run.ended_at) - origin || 1));
  const bar = { marginLeft: `${percent(span.start)}%`, width: `${percent(span.end) - percent(span.start)}%` };
  return html`<details class="span">
    <summary>
      <span class="clip ${span.nested ? "nested" : ""}">${span.name}<small class="after">${span.note}</small></span>
      <span class="track"><span class=${toneOf(span.state)} style=${bar}></span></span>
      <span class="muted">${elapsed(span.start, span.end)}</span>
      <${Badge} state=${span.state} />
    </summary>
    <${Json} value=${span.data} />
  </details>`;
}

export function Timeline(/** @type {Props} */ { run }) {
  const [limit, setLimit] = useState(PAGE);
  const load = () => Promise.all([get(`runs/${run.id}/attempts`), get(`runs/${run.id}/steps`)]);
  function show([attempts, steps]) {
    const spans = buildSpans(run, attempts.items, steps.items);
    return html`${spans.slice(0, limit).map((span) => html`<${Span} span=${span} run=${run} />`)}
      ${
        spans.length > limit &&
        html`<footer>
          <button onClick=${() => setLimit(limit + PAGE)}>Show more (${number(spans.length - limit)})</button>
        </footer>`
      }`;
  }
  const history = useResource(run.id, load, isFinished(run) ? 0 : undefined);
  return html`<${Card} title="Timeline"><${Loaded} resource=${history}>${show}<//><//>`;
}

// Batch actions: preview, confirm, then show a result for each item.
import { get, post } from "../lib/api.js";
import { describeError } from "../lib/errors.js";
import { count, isFinished, number, shortId, UNFINISHED, words } from "../lib/format.js";
import { useAction, useResource } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { postOnce } from "../lib/requests.js";
import { Badge, Loaded, Meter } from "./basics.js";
import { ConfirmButton, Dialog, Field, openDialog } from "./dialog.js";
import { Table } from "./table.js";

const OUTCOMES = {
  removed: "Cancelled",
  signalled: "Stopping",
  too_late: "Skipped: already finished",
  skipped: "Skipped: changed since it was listed",
  invalid_status: "Skipped: not finished",
  answered: "Skipped: its bus request has its final response",
  session_closed: "Skipped: session is closed",
};

const MAX_CANCELS = 10_000; // The limit of one request.
const MAX_ROWS = 200;

const idsOf = (rows) => rows.map((row) => row.id);

/** Return those of a list's parameters that a run can stop matching. */
const toCondition = (/** @type {Record<string, string>} */ { status, recovery_state, error_code, worker, label }) => ({
  status: status?.split(","),
  recovery_state,
  error_code,
  worker,
  label,
});

/** Cancel runs, and return the server's result for each by its ID. */
async function sendCancel(runs, options) {
  const { items } = await post("runs/cancel", { run_ids: idsOf(runs), ...options });
  return new Map(items.map(({ id, result }) => [id, result]));
}

// An operation's `preview` and `apply` resolve to `{items: [{id, outcome, error}]}`. `apply` may return `{job}` instead.
// The outcomes come from the server. `apply` gets the preview that was shown, and acts on nothing else.

/** Cancel the selected runs of a list, except those that have left its `filter` since. */
export const cancelListed = (filter = {}) => ({
  verb: "Cancel",
  noun: "run",
  success: "cancelled",
  note: "Active runs are interrupted. Their unfinished child runs are cancelled too.",
  async preview(runs) {
    const results = await sendCancel(runs, { only_if: toCondition(filter), dry_run: true });
    const plan = (result = "not_found") => (["removed", "signalled"].includes(result) ? "cancelled" : result);
    return { items: runs.map(({ id, input }) => ({ id, input, outcome: plan(results.get(id)) })) };
  },
  async apply({ preview: { items } }) {
    const planned = items.filter(({ outcome }) => outcome === "cancelled");
    const results = await sendCancel(planned, { only_if: toCondition(filter) });
    const resolve = ({ id, outcome }) => (outcome === "cancelled" ? (results.get(id) ?? "not_found") : outcome);
    return { items: items.map((item) => ({ ...item, outcome: resolve(item) })) };
  },
});

async function listUnfinished(filter) {
  const runs = [];
  let cursor;
  do {
    const page = await get("runs", { status: UNFINISHED.join(), ...filter, cursor, limit: 500 });
    runs.push(...page.items.filter((run) => !isFinished(run)));
    cursor = page.next_cursor;
  } while (cursor && runs.length < MAX_CANCELS);
  return runs.slice(0, MAX_CANCELS);
}

/** Cancel the unfinished runs of all pages of a list. Its `filter` has the parameters of the list's URL. */
export const cancelMatching = (filter) => ({
  ...cancelListed(filter),
  preview: async () => cancelListed(filter).preview(await listUnfinished(filter)),
  async apply(request) {
    const result = await cancelListed(filter).apply(request);
    const listed = new Set(idsOf(request.preview.items));
    return { ...result, unlisted: (await listUnfinished(filter)).filter(({ id }) => !listed.has(id)).length };
  },
});

const REQUEUE = {
  verb: "Requeue",
  noun: "run",
  success: "requeued",
  note: "Each run starts again at the end of its session's queue, on files that may include part of its earlier work.",
  asksReason: true,
};

/** Return a time just after the latest end that the rows show. A run that ends after it is not the one that was shown. */
const afterLastEnd = (runs) => new Date(Math.max(0, ...runs.map((run) => Date.parse(run.ended_at) || 0)) + 1).toISOString();

/** Requeue the selected runs of a list, except those that have left its `filter` or have run again since. */
export const requeueListed = (filter = {}) => ({
  ...REQUEUE,
  async preview(runs) {
    const selection = { run_ids: idsOf(runs), only_if: { ...toCondition(filter), until: afterLastEnd(runs) } };
    return { ...(await post("runs/requeue", { ...selection, dry_run: true })), selection };
  },
  async apply({ preview: { items, selection, dry_run_id }, reason, start }) {
    if (!start || start === "repeat") return post("runs/requeue", { ...selection, dry_run_id, reason });
    const run = await postOnce(`runs/${items[0].id}/requeue`, { reason, start, attempt: items[0].attempt });
    return { items: [{ ...run, outcome: "requeued" }] };
  },
});

export const requeueMatching = (filter) => ({
  ...REQUEUE,
  async preview() {
    const { causes, sample, items, dry_run_id } = await post("runs/requeue", { filter, dry_run: true });
    const sum = (name) => causes.reduce((total, cause) => total + cause[name], 0);
    const [session_closed, answered] = [sum("closed"), sum("answered")];
    const totals = { requeued: sum("runs") - session_closed - answered, session_closed, answered };
    return { totals, dry_run_id, items: items.map((item, index) => ({ ...item, input: sample[index].input })) };
  },
  apply: ({ preview: { dry_run_id }, reason }) => post("runs/requeue", { filter, dry_run_id, reason }),
});

export const REDRIVE = {
  verb: "Redrive",
  noun: "dead letter",
  success: "redriven",
  note: "Runs are requeued and messages are sent again.",
  preview: (letters) => post("dead-letters/redrive", { ids: idsOf(letters), dry_run: true }),
  apply: ({ preview: { items, dry_run_id } }) => post("dead-letters/redrive", { ids: idsOf(items), dry_run_id }),
};

/** `totals` has the number of items with each outcome, if `items` is only a sample. */
function Outcomes({ items, totals = {}, rows = [], planned }) {
  const describe = (item) => {
    const row = rows.find(({ id }) => id === item.id) ?? item;
    return html`<span class="clip"><span class="id">${shortId(row.subject ?? row.id)}</span><span
      class="after">${row.input}</span></span>`;
  };
  const outcome = ({ outcome, error }) => {
    if (error) return describeError({ message: error.detail, ...error }).text;
    return outcome === planned ? `Will be ${planned}` : (OUTCOMES[outcome] ?? words(outcome));
  };
  const columns = { Item: describe, [planned ? "Preview" : "Result"]: outcome };
  const shown = items.slice(0, MAX_ROWS);
  const hidden = [...Map.groupBy(items.slice(MAX_ROWS), outcome)].map(([text, group]) => ({ text, more: group.length }));
  for (const [name, total] of Object.entries(totals)) {
    const more = total - items.filter((item) => item.outcome === name).length;
    if (more > 0) hidden.push({ text: outcome({ outcome: name, error: null }), more });
  }
  return html`<div class="card"><${Table} rows=${shown} columns=${columns} empty="No items" /></div>
    ${hidden.map(({ text, more }) => html`<p class="muted">And ${number(more)} more: ${text}</p>`)}`;
}

/** A job counts its items only once it has started. Until then, the preview's number stands in. */
function JobProgress({ id, planned }) {
  const load = async () => [await get(`jobs/${id}`), await get(`jobs/${id}/items`, { limit: 500 })];
  function show([job, { items, next_cursor }]) {
    const total = job.ended_at ? job.total : job.total || planned;
    return html`<div class="row">
        <${Badge} state=${job.state} />
        <${Meter} value=${job.done} max=${total} label="${number(job.done)} of ${number(total)}" />
        ${job.error}
      </div>
      ${(items.length > 0 || job.ended_at) && html`<${Outcomes} items=${items} />`}
      ${next_cursor && html`<p>To list all results, run: oah job show ${id} --items</p>`}`;
  }
  return html`<${Loaded} resource=${useResource(id, load)}>${show}<//>`;
}

const STARTS = {
  repeat: "Send the prompt again",
  continue: "Continue the interrupted turn",
  original: "Start from the original files, in a fork of the session",
};

function StartChoice({ item: { files, starts = ["repeat"] } }) {
  const options = Object.fromEntries(Object.entries(STARTS).filter(([start]) => starts.includes(start)));
  const opening = options.original ? "Unless you choose the original files, the run" : "The run";
  return html`<p class="muted">${opening} starts from ${files}.</p>
    ${starts.length > 1 && html`<${Field} label="Start" name="start" options=${options} />`}`;
}

function BatchDialog({ operation, rows, onDone }) {
  const { verb, noun, success } = operation;
  const preview = useResource("preview", () => operation.preview(rows), 0);
  const action = useAction(async ({ reason, start }) => {
    const result = await operation.apply({ preview: preview.data, reason: reason || null, start });
    onDone?.();
    return result;
  });
  const items = preview.data?.items ?? [];
  const total = preview.data?.totals?.[success] ?? items.filter((item) => item.outcome === success).length;
  if (action.result) {
    const { job, items: results, unlisted } = action.result;
    return html`<${Dialog} title="${verb} results">
      ${job ? html`<${JobProgress} id=${job.id} planned=${total} />` : html`<${Outcomes} items=${results} rows=${rows} />`}
      ${unlisted > 0 &&
      html`<p>Since the preview, ${count(unlisted, `more ${noun}`)} started to match. Choose ${verb} again to include them.</p>`}
      ${results?.[0]?.files &&
      html`<p><a href="#/runs/${results[0].id}">The run</a> starts from ${results[0].files}.</p>`}
    <//>`;
  }
  return html`<${Dialog} title="${verb} ${noun}s" confirm="${verb} ${count(total, noun)}" action=${action}
    disabled=${!total}>
    ${items[0]?.files ? html`<${StartChoice} item=${items[0]} />` : html`<p class="muted">${operation.note}</p>`}
    <${Loaded} resource=${preview}>${({ totals }) => html`<${Outcomes} items=${items} totals=${totals} rows=${rows} planned=${success} />`}<//>
    ${operation.asksReason &&
    html`<label class="field">Reason for the audit log (optional)<input name="reason" /></label>`}
  <//>`;
}

/** Apply an operation to `rows` or to a table's `selection`. */
export function BatchButton({ operation, selection, rows = selection?.rows, label = operation.verb }) {
  const dialog = html`<${BatchDialog} operation=${operation} rows=${rows} onDone=${() => selection?.setAll(false)} />`;
  return html`<button disabled=${rows?.length === 0} onClick=${() => openDialog(dialog)}>${label}</button>`;
}

export const DismissButton = ({ id, onDone }) =>
  html`<${ConfirmButton} label="Dismiss" title="Dismiss this run?" text="It leaves quarantine and stays failed."
    action=${() => post(`runs/${id}/dismiss`).then(onDone)} />`;

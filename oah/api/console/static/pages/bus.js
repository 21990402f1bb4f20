// The event bus: its message counts, and the hops of one request.
import { ActionButton, Badge, Card, Loaded, PageHeader, RunLink, Stat, Time } from "../components/basics.js";
import { Filters, PagedTable, Table } from "../components/table.js";
import { post } from "../lib/api.js";
import { can } from "../lib/auth.js";
import { duration, number, words } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";

const COLUMNS = {
  State: ([state]) => (state === "DLQ" ? "Dead-letter queue" : words(state)),
  Messages: ([, messages]) => number(messages),
};

function Status(/** @type {Doc<"BusStatus">} */ status) {
  const box = (name) =>
    html`<${Card} title=${words(name)}>
      <${Table} rows=${Object.entries(status[name])} columns=${COLUMNS} empty="No messages" />
    <//>`;
  return html`<div class="stats">
      <${Stat} label="Open requests" value=${number(status.open_requests)} note="awaiting a response" />
      <${Stat} label="Undelivered" value=${number(status.undelivered)} note="not yet read" />
      <${Stat} label="Oldest undelivered" value=${duration(status.oldest_undelivered_seconds)}
        note="age of the message" />
    </div>
    <div class="columns">${box("outbox")}${box("inbox")}</div>`;
}

/** @type {Columns<"BusTraceStep">} */
const HOP_COLUMNS = {
  Time: (row) => html`<${Time} at=${row.at} />`,
  Request: (row) => html`<span class="id">${row.request_id}</span>`,
  Hop: (row) => `${words(row.role)} ${row.box}`,
  Message: (row) => words(row.kind),
  State: (row) => html`<${Badge} state=${row.state === "DLQ" ? "dead" : row.state.toLowerCase()} />`,
  Target: ({ target }) => (target?.startsWith("run_") ? html`<${RunLink} id=${target} />` : target),
  Attempts: (row) => row.attempts,
  Error: ({ error_code, error_message }) => error_code && html`<div class="wrap">${error_message ?? words(error_code)}</div>`,
  Actions: ({ state, request_id }) =>
    can("operate") && state === "DLQ"
      ? html`<${ActionButton} label="Send again" action=${() => post("bus/redrive", { request_id })} />`
      : undefined,
};

function Trace({ id }) {
  const hops = useApi(id && `bus/requests/${encodeURIComponent(id)}/trace`);
  const resource = hops.error?.status === 404 ? { data: { items: [] } } : hops;
  return html`<${Card} title="Find a request">
    <${Filters} fields=${{ request: { label: "Request", placeholder: "Request ID or trace ID" } }} />
    ${
      id &&
      html`<${PagedTable} resource=${resource} columns=${HOP_COLUMNS} empty="No such request"
      hint="The relay has not received it. It may still be in the application's outbox." />`
    }
  <//>`;
}

export const Bus = ({ query }) =>
  html`<${PageHeader} title="Event bus" description="Messages between the relay and its runtimes." />
    <${Trace} id=${query.request} />
    <${Loaded} resource=${useApi("bus/status")}>${Status}<//>`;

// Message counts of the event bus.
import { Card, Loaded, PageHeader, Stat } from "../components/basics.js";
import { Table } from "../components/table.js";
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

export const Bus = () =>
  html`<${PageHeader} title="Event bus" description="Messages between the relay and its runtimes." />
    <${Loaded} resource=${useApi("bus/status")}>${Status}<//>`;

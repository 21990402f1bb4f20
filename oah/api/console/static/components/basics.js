// Building blocks shared by all pages.
import { download } from "../lib/api.js";
import { describeError } from "../lib/errors.js";
import { NONE, relativeTime, shortId, words } from "../lib/format.js";
import { useAction } from "../lib/hooks.js";
import { html, useEffect } from "../lib/preact.js";
import { currentRoute, href } from "../lib/router.js";

const TONES = {
  good: ["completed", "idle", "open", "active", "requeued", "redriven", "live", "check_passed", "merged"],
  info: ["running", "busy", "started", "starting", "in_control", "working", "ready"],
  warn: ["waiting_tool", "quarantined", "cordoned", "draining", "paused", "stopping", "reconnecting", "waiting", "needs_answer"],
  bad: ["failed", "timed_out", "dead", "denied", "refused", "worker_lost", "check_failed", "rejected", "disabled"],
};

export const toneOf = (state) => Object.keys(TONES).find((tone) => TONES[tone].includes(state)) ?? "neutral";
export const stateName = (state) => (state === "waiting_tool" ? "Waiting" : words(state));
export const Badge = ({ state }) => html`<span class="badge ${toneOf(state)}">${stateName(state)}</span>`;
export const RunLink = ({ id }) => html`<a class="id" href=${href(`runs/${id}`)} title=${id}>${shortId(id)}</a>`;
export const SessionLink = ({ id }) =>
  html`<a class="id" href=${href(`sessions/${id}`)} title=${id}>${shortId(id)}</a>`;
export const ExternalLink = ({ to, children }) =>
  html`<a href=${to} title=${to} target="_blank" rel="noopener noreferrer">${children}</a>`;
const scrollToEnd = (element) => element && queueMicrotask(() => (element.scrollTop = element.scrollHeight));
export const Code = ({ text, fromEnd }) =>
  html`<pre class="code" tabindex="0" ref=${fromEnd ? scrollToEnd : null}>${text}</pre>`;
export const Json = ({ value }) => html`<${Code} text=${JSON.stringify(value, null, 2)} />`;

export const Time = ({ at }) =>
  at ? html`<time datetime=${at} title=${new Date(at).toLocaleString()}>${relativeTime(at)}</time>` : NONE;

export function Labels({ values }) {
  const entries = Object.entries(values).filter(([, value]) => value != null);
  const show = (value) => (typeof value === "string" ? value : JSON.stringify(value));
  return entries.length ? entries.map(([key, value]) => html`<span class="chip">${key}=${show(value)}</span>`) : NONE;
}

const tab = { title: "OAH", approvals: 0 };

/** Change the page's name or the number of open approvals in the browser tab. */
export function setTabTitle(changes) {
  const { title, approvals } = Object.assign(tab, changes);
  document.title = approvals ? `(${approvals}) ${title}` : title;
}

export function PageHeader({ title, state, description, children }) {
  useEffect(() => setTabTitle({ title: `${title} · OAH` }), [title]);
  return html`<header class="page-header">
    <div>
      <div class="row"><h1>${title}</h1>${state && html`<${Badge} state=${state} />`}</div>
      <p class="muted">${description}</p>
    </div>
    <div class="row">${children}</div>
  </header>`;
}

export function Card({ title, actions, padded, children }) {
  return html`<section class="card">
    ${title && html`<header><h2>${title}</h2><div class="row">${actions}</div></header>`}
    ${padded ? html`<div class="padded stack">${children}</div>` : children}
  </section>`;
}

export function Stat({ label, value, note, to }) {
  return html`<${to ? "a" : "div"} class="card stat" href=${to}>
    <span class="muted">${label}</span><strong>${value}</strong><small>${note}</small>
  <//>`;
}

/** A list of names and values that leaves out missing values. */
export function Facts({ items }) {
  const known = Object.entries(items).filter(([, value]) => value != null && value !== false && value !== NONE);
  return html`<dl class="facts">${known.map(([name, value]) => html`<dt>${name}</dt><dd>${value}</dd>`)}</dl>`;
}

export const Meter = ({ value, max, label }) =>
  html`<span class="meter"><progress value=${value} max=${max || 1} aria-label=${label} />${label}</span>`;

export const Empty = ({ title, hint }) => html`<div class="empty"><strong>${title}</strong><p>${hint}</p></div>`;

export const Notice = ({ tone, title, children }) =>
  html`<div class="notice ${tone}" role=${tone === "bad" ? "alert" : "status"}>
    <strong>${title}</strong><span>${children}</span>
  </div>`;

/** The API's errors put commands between backticks. */
export const withCode = (text) => text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? html`<code>${part}</code>` : part));

export function ErrorNotice({ error }) {
  if (!error) return null;
  const { text, hint } = describeError(error);
  return html`<${Notice} tone="bad" title=${withCode(text)}>${withCode(hint)}<//>`;
}

/** Render a resource with the child function, or its loading or error state. */
export function Loaded({ resource: { data, error }, children }) {
  if (data == null && !error) return html`<div class="empty loading" role="status">Loading…</div>`;
  const stale = data != null && error?.disconnected; // The shell shows one banner for the whole page.
  return html`${!stale && html`<${ErrorNotice} error=${error} />`}${data != null && children(data)}`;
}

/** Show one of `tabs`, a map from names to components, and keep the choice in the URL, beside `keep`. */
export function Tabs({ tabs, keep = {}, ...props }) {
  const { path, query } = currentRoute();
  const active = Object.hasOwn(tabs, query.tab) ? query.tab : Object.keys(tabs)[0];
  const link = (tab) => html`<a href=${href(path, { tab, ...keep })} aria-current=${tab === active}>${words(tab)}</a>`;
  return html`<nav class="tabs" aria-label="Views">${Object.keys(tabs).map(link)}</nav>
    <${tabs[active]} query=${query} ...${props} />`;
}

export function ActionButton({ label, action, primary }) {
  const { run, busy, error } = useAction(action);
  return html`<button type="button" class=${primary && "primary"} disabled=${busy} onClick=${() => run()}>${label}</button>
    <${ErrorNotice} error=${error} />`;
}

export const Download = ({ label = "Download", path, name, query }) =>
  html`<${ActionButton} label=${label} action=${() => download(path, name, query)} />`;

// Tables, paging and filters.
import { workspaceName, workspaces } from "../lib/auth.js";
import { NONE } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html, useLayoutEffect, useState } from "../lib/preact.js";
import { currentRoute, href, navigate, withQuery } from "../lib/router.js";
import { Empty, Loaded, stateName } from "./basics.js";

/** `columns` maps headings to functions that render a row's cell. Falsy entries are left out. */
export function Table({ rows, columns, selection, empty, hint }) {
  if (!rows.length) return html`<${Empty} title=${empty} hint=${hint} />`;
  const shown = Object.entries(columns).filter(([, cell]) => cell);
  const all = selection?.rows?.length === rows.length;
  const checkbox = (label, checked, onChange) =>
    html`<td class="select"><input type="checkbox" aria-label=${label} checked=${checked} onChange=${onChange} /></td>`;
  const renderCell = (heading, content) =>
    html`<td data-label=${heading} class=${content === NONE ? "blank" : null}>${content}</td>`;
  const renderRow = (row) => html`<tr key=${row.id}>
    ${selection && checkbox(`Select ${row.id}`, selection.has(row), () => selection.toggle(row))}
    ${shown.map(([heading, cell]) => renderCell(heading, cell(row) ?? NONE))}
  </tr>`;
  return html`<div class="table ${shown.length > 2 ? "wide" : ""}" tabindex="0">
    <table>
      <thead><tr>
        ${selection && checkbox("Select all", all, () => selection.setAll(!all))}
        ${shown.map(([heading]) => html`<th scope="col">${heading}</th>`)}
      </tr></thead>
      <tbody>${rows.map(renderRow)}</tbody>
    </table>
  </div>`;
}

const previousCursors = new Map(); // The API's cursors only lead forward.

/** `parameter` names the cursor in the URL, so that a page can have two paged tables. */
export function Pager({ page, back = "Previous", forward = "Next", parameter = "cursor", label = "Pages" }) {
  const cursor = currentRoute().query[parameter];
  if (!cursor && !page.next_cursor) return null;
  const go = (target) => navigate(withQuery({ [parameter]: target }));
  function next() {
    previousCursors.set(page.next_cursor, cursor);
    go(page.next_cursor);
  }
  return html`<nav class="pager row" aria-label=${label}>
    <button disabled=${!cursor} onClick=${() => go(previousCursors.get(cursor))}>
      ${!cursor || previousCursors.has(cursor) ? back : "First page"}
    </button>
    <button disabled=${!page.next_cursor} onClick=${next}>${forward}</button>
  </nav>`;
}

export const PagedTable = ({ resource, pager = {}, ...props }) =>
  html`<${Loaded} resource=${resource}>
    ${(page) => html`<${Table} rows=${page.items} ...${props} /><${Pager} page=${page} ...${pager} />`}
  <//>`;

export const stateOptions = (...states) => Object.fromEntries(states.map((state) => [state, stateName(state)]));
export const SINCE = { label: "Period", options: { "1h": "Last hour", "24h": "Last 24 hours", "7d": "Last 7 days" } };
export const SEARCH = { label: "Search", placeholder: "Prompt, title, key or ID" };
export const useAgentFilter = () => ({
  label: "Agent",
  options: Object.fromEntries((useApi("agents", {}, 0).data?.items ?? []).map(({ name }) => [name, name])),
});
export const workspaceColumn = () => workspaces().length > 1 && ((row) => workspaceName(row.workspace_id));
export const workspaceFilter = () =>
  workspaces().length > 1 && {
    label: "Workspace",
    options: Object.fromEntries(workspaces().map(({ name }) => [name, name])),
  };

function Filter({ name, value = "", label, options, placeholder = "Any" }) {
  const [draft, setDraft] = useState(value);
  useLayoutEffect(() => setDraft(value), [value]);
  const props = {
    id: `filter-${name}`,
    value: draft,
    onInput: (event) => setDraft(event.target.value),
    onChange: (event) => navigate(withQuery({ [name]: event.target.value.trim() })),
  };
  const choices = { "": placeholder, ...options };
  choices[value] ??= value;
  const option = ([key, text]) => html`<option value=${key}>${text}</option>`;
  return html`<div class="field">
    <label for=${props.id}>${label}</label>
    ${
      options
        ? html`<select ...${props}>${Object.entries(choices).map(option)}</select>`
        : html`<input ...${props} placeholder=${placeholder} autocomplete="off" />`
    }
  </div>`;
}

/** `fields` maps URL parameters to `{label, options, placeholder}`. Falsy entries are left out. Clearing leaves `keep`. */
export function Filters({ fields, keep = {} }) {
  const { path, query } = currentRoute();
  const shown = Object.entries(fields).filter(([, field]) => field);
  return html`<div class="filters" role="search">
    ${shown.map(([name, field]) => html`<${Filter} key=${name} name=${name} value=${query[name]} ...${field} />`)}
    ${shown.some(([name]) => query[name]) && html`<a class="button" href=${href(path, { tab: query.tab, ...keep })}>Clear</a>`}
  </div>`;
}

// A field for the names of secrets, which offers the stored ones. A worker may have others, so any name is accepted.
import { useApi } from "../lib/hooks.js";
import { html, useState } from "../lib/preact.js";
import { Field } from "./dialog.js";

/** With `several`, the field has a list of entries, each a name or `VARIABLE=NAME`. */
export function SecretField({ workspace, several, ...props }) {
  const stored = useApi("secrets", { workspace }).data?.items.map(({ name }) => name);
  const [typed, setTyped] = useState(props.defaultValue ?? "");
  const text = props.value ?? typed;
  const before = several ? text.slice(0, text.search(/[^\s,=]*$/)) : "";
  const names = text.split(/[\s,]+/).map((entry) => entry.split("=").at(-1));
  const isUnknown = stored && names.some((name) => name && !stored.includes(name));
  const list = `stored-${props.name}-${workspace}`;
  return html`<div>
    <${Field} list=${list} onInput=${(event) => setTyped(event.target.value)} ...${props} />
    <datalist id=${list}>${stored?.map((name) => html`<option value=${before + name} />`)}</datalist>
    ${isUnknown && html`<small>No stored secret has this name. Runs fail unless their worker has it.</small>`}
  </div>`;
}

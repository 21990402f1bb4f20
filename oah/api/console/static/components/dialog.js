// Modal dialogs. They render outside the page, so that they survive the row or button that opened them.
import { useAction, useWindowEvent, withValues } from "../lib/hooks.js";
import { html, useLayoutEffect, useRef, useState } from "../lib/preact.js";
import { ErrorNotice } from "./basics.js";
import { Source } from "./markdown.js";

export const openDialog = (content) => dispatchEvent(new CustomEvent("oah:dialog", { detail: content }));
export const closeDialog = () => openDialog(null);

export function DialogHost() {
  const [content, setContent] = useState(null);
  const element = useRef();
  useWindowEvent("oah:dialog", (event) => setContent(event.detail));
  useWindowEvent("hashchange", closeDialog);
  useLayoutEffect(() => (content ? element.current.showModal() : element.current.close()), [content]);
  const onClose = () => element.current.open || closeDialog();
  return html`<dialog ref=${element} aria-labelledby="dialog-title" onClose=${onClose}>
    <div key=${content}>${content}</div>
  </dialog>`;
}

/** A dialog's form. `confirm` labels the button that passes the form's values to `action`, from `useAction`. */
export function Dialog({ title, confirm, action, disabled, children }) {
  const [form, footer, initial] = [useRef(), useRef(), useRef()];
  useLayoutEffect(() => void (initial.current = new FormData(form.current)), []);
  const pickEdits = (values) =>
    Object.fromEntries(Object.entries(values).filter(([name, value]) => value !== initial.current.get(name)));
  // A long form that is submitted with the keyboard would hide its error.
  useLayoutEffect(() => void (action?.error && footer.current.scrollIntoView()), [action?.error]);
  return html`<form class="stack" ref=${form} onSubmit=${withValues((values) => action.run(values, pickEdits(values)))}>
    <h2 id="dialog-title">${title}</h2>
    ${children}
    <${ErrorNotice} error=${action?.error} />
    <footer class="row" ref=${footer}>
      <button type="button" onClick=${closeDialog}>Close</button>
      ${confirm && html`<button class="primary" disabled=${disabled || action.busy}>${confirm}</button>`}
    </footer>
  </form>`;
}

export const DialogButton = ({ label, primary, children }) =>
  html`<button class=${primary && "primary"} onClick=${() => openDialog(children)}>${label}</button>`;

const SecretDialog = ({ title, secret }) =>
  html`<${Dialog} title=${title}><p>Copy this secret now. It is not shown again.</p><${Source} text=${secret} /><//>`;

function Form({ action, reveals, title, about, confirm = "Save", children }) {
  // The secret gets a dialog of its own, which also opens if this one was closed during the request.
  const finish = (result) => openDialog(reveals ? html`<${SecretDialog} title=${title} secret=${result.secret} />` : null);
  const submit = useAction((values, edits) => action(values, edits).then(finish));
  return html`<${Dialog} title=${title} confirm=${confirm} action=${submit}>
    ${about && html`<p class="muted">${about}</p>`}${children}
  <//>`;
}

/**
 * A button that opens its children as a form. With `reveals`, the dialog then shows the response's `secret`.
 * `action` gets all values, and then those that the user has edited. `about` says where the form acts.
 */
export const FormButton = ({ label, primary, ...form }) =>
  html`<${DialogButton} label=${label} primary=${primary}><${Form} title=${label} ...${form} /><//>`;

export const ConfirmButton = ({ text, ...props }) =>
  html`<${FormButton} confirm=${props.label} ...${props}><p>${text}</p><//>`;

/** A labelled input. `options` makes it a select, and `rows` a text area. */
export function Field({ label, options, ...props }) {
  const option = ([value, text]) => html`<option value=${value}>${text}</option>`;
  const control = options
    ? html`<select ...${props}>${Object.entries(options).map(option)}</select>`
    : html`<${props.rows ? "textarea" : "input"} autocomplete="off" ...${props} />`;
  return html`<label class="field">${label}${control}</label>`;
}

export const withoutBlanks = (values) =>
  Object.fromEntries(
    Object.entries(values)
      .map(([name, value]) => [name, value.trim?.() ?? value])
      .filter(([, value]) => value !== ""),
  );

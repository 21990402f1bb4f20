// Modal dialogs. They render outside the page, so that they survive the row or button that opened them.
import { useAction, useWindowEvent, withValues } from "../lib/hooks.js";
import { html, useLayoutEffect, useRef, useState } from "../lib/preact.js";
import { ErrorNotice } from "./basics.js";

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
  return html`<form class="stack" onSubmit=${withValues((values) => action.run(values))}>
    <h2 id="dialog-title">${title}</h2>
    ${children}
    <${ErrorNotice} error=${action?.error} />
    <footer class="row">
      <button type="button" onClick=${closeDialog}>Close</button>
      ${confirm && html`<button class="primary" disabled=${disabled || action.busy}>${confirm}</button>`}
    </footer>
  </form>`;
}

function Confirmation({ label, title, text, action }) {
  const confirmed = useAction(() => action().then(closeDialog));
  return html`<${Dialog} title=${title} confirm=${label} action=${confirmed}><p>${text}</p><//>`;
}

export const ConfirmButton = (props) =>
  html`<button onClick=${() => openDialog(html`<${Confirmation} ...${props} />`)}>${props.label}</button>`;

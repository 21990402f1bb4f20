// The sign-in forms, for this browser and for a terminal.
import { ErrorNotice, Notice } from "../components/basics.js";
import { Field } from "../components/dialog.js";
import { signIn } from "../lib/auth.js";
import { useAction, useResource, withValues } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { describeSso, startSso } from "../lib/sso.js";

const Frame = ({ title, action, error, children }) =>
  html`<main class="login">
    <form class="card stack" onSubmit=${withValues(action.run)}>
      <h1 class="brand"><img src="logo.svg" alt="" />${title}</h1>
      <${ErrorNotice} error=${action.error ?? error} />
      ${children}
    </form>
  </main>`;

export function Login({ error, onSignedIn }) {
  const login = useAction(({ key, choose_account }) =>
    key === undefined ? startSso({ choose_account }) : signIn(key.trim()).then(onSignedIn),
  );
  const sso = useResource("sso", describeSso, 0);
  if (!sso.data && !sso.error) return html`<main class="empty loading">Loading…</main>`;
  const hasSso = sso.data?.enabled;
  const ssoButton = (label, style, choose_account) =>
    html`<button type="button" class=${style} disabled=${login.busy} onClick=${() => login.run({ choose_account })}>${label}</button>`;
  return html`<${Frame} title="Sign in to OAH" action=${login} error=${error}>
    ${error?.disconnected && html`<button type="button" onClick=${onSignedIn}>Try again</button>`}
    ${hasSso && [ssoButton("Continue with single sign-on", "primary", false), ssoButton("Use another account", "", true)]}
    <p class="muted">${hasSso ? "You can also run" : "Run"} <code>oah console</code> in a terminal, or enter an API key.</p>
    <${Field} label="API key" name="key" type="password" placeholder="oahk_…" autocomplete="current-password" required autofocus=${!hasSso} />
    <button class=${hasSso ? "" : "primary"} disabled=${login.busy}>Sign in</button>
  <//>`;
}

/** The code is typed and never part of a link, so that one click cannot sign in a stranger's terminal. */
export function TerminalLogin({ approved, error, workspace }) {
  const approve = useAction(({ terminal_code }) => startSso({ terminal_code, workspace }));
  const done = html`<${Notice} tone="good" title="Your terminal is signed in">
    It acts as ${approved}. You can close this tab.
  <//>`;
  const form = html`<p class="muted">
      Enter the code from your own <code>oah login --sso</code>. A code from another person would give them your access.
    </p>
    <${Field} label="Code" name="terminal_code" placeholder="XXXX-XXXX" maxlength="20" spellcheck=${false} required autofocus />
    <button class="primary" disabled=${approve.busy}>Continue with single sign-on</button>`;
  return html`<${Frame} title="Sign in a terminal" action=${approve} error=${error}>${approved ? done : form}<//>`;
}

// The sign-in form.
import { ErrorNotice } from "../components/basics.js";
import { signIn } from "../lib/auth.js";
import { useAction, withValues } from "../lib/hooks.js";
import { html } from "../lib/preact.js";

export function Login({ error, onSignedIn }) {
  const login = useAction(({ key }) => signIn(key.trim()).then(onSignedIn));
  return html`<main class="login">
    <form class="card stack" onSubmit=${withValues(login.run)}>
      <h1 class="brand"><img src="logo.svg" alt="" />Sign in to OAH</h1>
      <p class="muted">Run <code>oah console</code> in a terminal, or enter an API key.</p>
      <${ErrorNotice} error=${login.error ?? error} />
      ${error?.disconnected && html`<button type="button" onClick=${onSignedIn}>Try again</button>`}
      <label class="field">
        API key<input name="key" type="password" placeholder="oahk_…"
          autocomplete="current-password" required autofocus />
      </label>
      <button class="primary" disabled=${login.busy}>Sign in</button>
    </form>
  </main>`;
}

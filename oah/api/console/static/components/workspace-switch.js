// A sign-in covers one workspace, so a person with several signs in again to change it.
import { remembered, workspaces } from "../lib/auth.js";
import { html } from "../lib/preact.js";
import { startSso } from "../lib/sso.js";
import { Field, FormButton } from "./dialog.js";

export function WorkspaceSwitch() {
  const others = (remembered().workspaces ?? []).filter((name) => name !== workspaces()[0].name);
  if (!others.length) return null;
  return html`<${FormButton} label="Switch workspace" confirm="Switch" action=${startSso}>
    <${Field} label="Workspace" name="workspace" options=${Object.fromEntries(others.map((name) => [name, name]))} />
  <//>`;
}

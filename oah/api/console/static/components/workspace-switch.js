// A sign-in covers one workspace, so a person with several signs in again to change it.
import { remembered, workspaces } from "../lib/auth.js";
import { html } from "../lib/preact.js";
import { currentRoute, href } from "../lib/router.js";
import { startSso } from "../lib/sso.js";
import { Field, FormButton } from "./dialog.js";

/** A detail page belongs to one workspace, so the switch returns to its list, unless `keepsPage` is set. */
export function WorkspaceSwitch({ keepsPage = false }) {
  const others = (remembered().workspaces ?? []).filter((name) => name !== workspaces()[0].name);
  if (!others.length) return null;
  const start = ({ workspace }) => startSso({ workspace, page: keepsPage ? location.hash : href(currentRoute().section) });
  return html`<${FormButton} label="Switch workspace" confirm="Switch" action=${start}>
    <${Field} label="Workspace" name="workspace" options=${Object.fromEntries(others.map((name) => [name, name]))} />
  <//>`;
}

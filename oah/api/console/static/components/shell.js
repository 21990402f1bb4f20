// The frame around every page: navigation, the connection banner and keyboard shortcuts.
import { get } from "../lib/api.js";
import { can, findWorkspace, signOut, workspaceName } from "../lib/auth.js";
import { useScrollMemory } from "../lib/drafts.js";
import { describeError } from "../lib/errors.js";
import { useResource, useWindowEvent } from "../lib/hooks.js";
import { html, useErrorBoundary, useLayoutEffect, useRef } from "../lib/preact.js";
import { href } from "../lib/router.js";
import { toggleTheme } from "../lib/theme.js";
import { Empty, ErrorNotice, Notice, setTabTitle } from "./basics.js";
import { Dialog, DialogHost, openDialog } from "./dialog.js";
import { Icon } from "./icon.js";
import { needsAnswer } from "./question.js";
import { SessionSwitcher } from "./session-list.js";
import { WorkspaceSwitch } from "./workspace-switch.js";

function focusFilters(event) {
  /** @type {HTMLElement} */
  const filter = document.querySelector(".filters :is(input, select)");
  if (event.key !== "/" || !filter || event.target.closest("input, select, textarea, dialog")) return;
  event.preventDefault();
  filter.focus();
}

function Page({ section, route }) {
  const [error] = useErrorBoundary((error) => reportError(error));
  const page = route.id ? section?.detail : section?.page;
  if (error) return html`<${ErrorNotice} error=${error} />`;
  if (!page) return html`<${Empty} title="Page not found" hint="Check the address, or choose a page from the menu." />`;
  return html`<${page} id=${route.id} query=${route.query} />`;
}

function trySignOut() {
  const show = (error) => html`<${Dialog} title="You are still signed in"><${ErrorNotice} error=${error} /><//>`;
  signOut().catch((error) => openDialog(show(error)));
}

function Account(/** @type {Props} */ { identity }) {
  const button = (label, icon, onClick) =>
    html`<button class="quiet" aria-label=${label} title=${label} onClick=${onClick}><${Icon} name=${icon} /></button>`;
  return html`<div class="account">
    <div>
      <span class="clip" title=${identity.name}>${identity.name ?? "Local user"}</span>
      <small class="clip">
        ${can("run") ? "" : "Read-only · "}${workspaceName(identity.workspace_id) ?? "All workspaces"}
      </small>
      <${WorkspaceSwitch} />
    </div>
    ${button("Switch theme", "theme", toggleTheme)} ${identity.name && button("Sign out", "exit", trySignOut)}
  </div>`;
}

/** Return the name of the workspace that the user has chosen last, for the pages that show only one. */
function useChosenWorkspace(section, { workspace }) {
  const chosen = useRef();
  if (workspace || section?.perWorkspace) chosen.current = findWorkspace(workspace)?.name;
  return chosen.current;
}

/** `refusal` is the error of a sign-in link that the user has opened while signed in. */
export function Shell(/** @type {Props} */ { sections, route, identity, refusal }) {
  const [main, menu] = [useRef(), useRef()];
  const firstRoute = useRef(route).current;
  const workspace = useChosenWorkspace(sections[route.section], route.query);
  const loadWaiting = () => get("runs", { status: "waiting_tool", limit: 99 });
  const { data, error } = useResource("approvals", loadWaiting, undefined, { inBackground: true });
  const approvals = data?.items.filter(needsAnswer).length;
  useWindowEvent("keydown", focusFilters);
  useLayoutEffect(() => {
    main.current.focus({ preventScroll: true });
  }, [route.path, route.query.cursor]);
  useLayoutEffect(() => {
    // On a phone, the menu is one row that scrolls.
    const current = menu.current.querySelector("[aria-current=page]");
    if (current) menu.current.scrollLeft += current.getBoundingClientRect().right - menu.current.clientWidth * 0.75;
  }, [route.section]);
  useLayoutEffect(() => setTabTitle({ approvals }), [approvals]);
  useScrollMemory(`${route.path} ${route.query.cursor}`);
  const link = ([name, { title, scope = "read", perWorkspace }]) =>
    can(scope) &&
    html`<a href=${href(name, { workspace: perWorkspace && workspace })} title=${title} aria-current=${name === route.section && "page"}>
      <${Icon} name=${name} /><span class="name">${title}</span>
      ${
        name === "approvals" &&
        approvals > 0 &&
        html`<span class="count warn">${approvals}${data.next_cursor && "+"}</span>`
      }
    </a>`;
  const session = route.section === "sessions" && route.id;
  return html`<div class="shell ${session ? "conversing" : ""}">
    <aside class="sidebar">
      <a class="brand" href="#/"><img src="logo.svg" alt="" /><span class="name">OAH</span></a>
      <nav aria-label="Main" ref=${menu}>${Object.entries(sections).map(link)}</nav>
      <${Account} identity=${identity} />
    </aside>
    ${session && html`<${SessionSwitcher} current=${session} />`}
    <main class="stack" tabindex="-1" ref=${main}>
      ${
        error?.disconnected &&
        html`<div class="banner">
        <${Notice} tone="warn" title="Disconnected">This page may be out of date. Reconnecting…<//>
      </div>`
      }
      ${
        refusal &&
        route === firstRoute &&
        html`<${Notice} tone="info" title="You are still signed in as ${identity.name}">${describeError(refusal).text}<//>`
      }
      <${Page} key=${route.path} section=${sections[route.section]} route=${route} />
    </main>
    <${DialogHost} />
  </div>`;
}

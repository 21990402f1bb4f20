// Entry point: sign in, then show the page that the URL names.
import { Shell } from "./components/shell.js";
import { token } from "./lib/api.js";
import { loadIdentity, redeemCode } from "./lib/auth.js";
import { hasUnsavedDrafts } from "./lib/drafts.js";
import { useWindowEvent } from "./lib/hooks.js";
import { html, render, useEffect, useState } from "./lib/preact.js";
import { currentRoute } from "./lib/router.js";
import { finishSso } from "./lib/sso.js";
import { startTheme } from "./lib/theme.js";
import { Approvals } from "./pages/approvals.js";
import { Bus } from "./pages/bus.js";
import { Change, Changes } from "./pages/changes.js";
import { Fleet } from "./pages/fleet.js";
import { Home } from "./pages/home.js";
import { Login, TerminalLogin } from "./pages/login.js";
import { Mailbox, Mailboxes } from "./pages/mailboxes.js";
import { Overview } from "./pages/overview.js";
import { Recovery } from "./pages/recovery.js";
import { Run } from "./pages/run.js";
import { Runs } from "./pages/runs.js";
import { Schedule, Schedules } from "./pages/schedules.js";
import { Session } from "./pages/session.js";
import { Sessions } from "./pages/sessions.js";
import { Settings } from "./pages/settings.js";

const SECTIONS = {
  home: { title: "Home", page: Home, scope: "run" },
  overview: { title: "Overview", page: Overview },
  runs: { title: "Runs", page: Runs, detail: Run },
  sessions: { title: "Sessions", page: Sessions, detail: Session },
  changes: { title: "Changes", page: Changes, detail: Change },
  approvals: { title: "Approvals", page: Approvals },
  recovery: { title: "Recovery", page: Recovery },
  fleet: { title: "Fleet", page: Fleet, scope: "operate" },
  schedules: { title: "Schedules", page: Schedules, detail: Schedule },
  mailboxes: { title: "Mailboxes", page: Mailboxes, detail: Mailbox, perWorkspace: true },
  bus: { title: "Event bus", page: Bus },
  settings: { title: "Settings", page: Settings, perWorkspace: true },
};

/** Finish the sign-in that the address carries, if any, and find out who the user is. */
async function authenticate() {
  const person = await finishSso();
  const { section, query } = currentRoute();
  if (section === "terminal") return { approved: person };
  const { code, ...context } = section === "login" ? query : { code: "" };
  if (section === "login") history.replaceState(null, "", "#/");
  // A link that is refused leaves an earlier sign-in in effect.
  const refusal = code ? await redeemCode(code, context).catch((error) => error) : undefined;
  try {
    return { identity: await loadIdentity(), error: refusal };
  } catch (error) {
    if (error.status !== 401) return { error };
    return refusal ? { error: refusal } : {};
  }
}

function App() {
  const [route, setRoute] = useState(currentRoute);
  const [{ loading, identity, approved, error }, setAuth] = useState({ loading: true });

  async function start() {
    setAuth({ loading: true });
    const auth = await authenticate().catch((error) => ({ error }));
    setRoute(currentRoute());
    setAuth((previous) => ({ error: previous.error, ...auth }));
  }

  useEffect(() => void start(), []);
  useWindowEvent("hashchange", () =>
    currentRoute().section === "login" || route.section === "terminal" ? start() : setRoute(currentRoute()),
  );
  useWindowEvent("storage", ({ key }) => key === token.storageKey && start()); // Another tab signed in or out.
  useWindowEvent("oah:unauthorized", ({ detail }) => {
    token.clear();
    setAuth((previous) => ({ error: detail ?? (previous.identity ? undefined : previous.error) }));
  });

  if (loading) return html`<main class="empty loading">Loading…</main>`;
  if (route.section === "terminal")
    return html`<${TerminalLogin} approved=${approved} error=${error} workspace=${route.query.workspace} />`;
  if (!identity) return html`<${Login} error=${error} onSignedIn=${start} />`;
  return html`<${Shell} sections=${SECTIONS} route=${route} identity=${identity} refusal=${error} />`;
}

/** A fast API answers between the clicks of a double click. The second would then act again, or on another button. */
function ignoreSecondClick(event) {
  if (event.detail < 2 || !event.target.closest("button:not(.toggle, .pager *)")) return;
  event.preventDefault();
  event.stopPropagation();
}

addEventListener("click", ignoreSecondClick, { capture: true });
addEventListener("beforeunload", (event) => hasUnsavedDrafts() && event.preventDefault());
history.scrollRestoration = "manual";
startTheme();
render(html`<${App} />`, document.getElementById("app"));

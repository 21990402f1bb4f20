// Entry point: sign in, then show the page that the URL names.
import { Shell } from "./components/shell.js";
import { token } from "./lib/api.js";
import { loadIdentity, redeemCode } from "./lib/auth.js";
import { useWindowEvent } from "./lib/hooks.js";
import { html, render, useEffect, useState } from "./lib/preact.js";
import { currentRoute } from "./lib/router.js";
import { startTheme } from "./lib/theme.js";
import { Approvals } from "./pages/approvals.js";
import { Bus } from "./pages/bus.js";
import { Fleet } from "./pages/fleet.js";
import { Login } from "./pages/login.js";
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
  overview: { title: "Overview", page: Overview },
  runs: { title: "Runs", page: Runs, detail: Run },
  sessions: { title: "Sessions", page: Sessions, detail: Session },
  approvals: { title: "Approvals", page: Approvals },
  recovery: { title: "Recovery", page: Recovery },
  fleet: { title: "Fleet", page: Fleet, scope: "operate" },
  schedules: { title: "Schedules", page: Schedules, detail: Schedule },
  mailboxes: { title: "Mailboxes", page: Mailboxes, detail: Mailbox },
  bus: { title: "Event bus", page: Bus },
  settings: { title: "Settings", page: Settings },
};

function App() {
  const [route, setRoute] = useState(currentRoute);
  const [{ loading, identity, error }, setAuth] = useState({ loading: true });

  async function start() {
    const { section, query } = currentRoute();
    const code = section === "login" && query.code;
    if (section === "login") history.replaceState(null, "", "#/");
    setRoute(currentRoute());
    setAuth({ loading: true });
    try {
      if (code) await redeemCode(code);
      setAuth({ identity: await loadIdentity() });
    } catch (error) {
      if (code || error.status !== 401) setAuth({ error });
    }
  }

  useEffect(() => void start(), []);
  useWindowEvent("hashchange", () => (currentRoute().section === "login" ? start() : setRoute(currentRoute())));
  useWindowEvent("storage", ({ key }) => key === token.storageKey && start()); // Another tab signed in or out.
  useWindowEvent("oah:unauthorized", ({ detail }) => {
    token.clear();
    setAuth((previous) => ({ error: detail ?? previous.error }));
  });

  if (loading) return html`<main class="empty loading">Loading…</main>`;
  if (!identity) return html`<${Login} error=${error} onSignedIn=${start} />`;
  return html`<${Shell} sections=${SECTIONS} route=${route} identity=${identity} />`;
}

history.scrollRestoration = "manual";
startTheme();
render(html`<${App} />`, document.getElementById("app"));

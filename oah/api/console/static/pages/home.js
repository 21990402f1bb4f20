// A developer's first page: a prompt box and their own sessions.
import { Card, Empty, Loaded, PageHeader } from "../components/basics.js";
import { NewSessionForm } from "../components/new-session.js";
import { SessionList, useOwnSessions } from "../components/session-list.js";
import { can } from "../lib/auth.js";
import { html } from "../lib/preact.js";

const RECENT = 10;

const lists = ({ urgent, recent }) =>
  html`${urgent.length > 0 && html`<${Card} title="Needs your attention"><${SessionList} sessions=${urgent} /><//>`}
    <${Card} title="Recent sessions" actions=${html`<a href="#/sessions">All sessions</a>`}>
      ${
        recent.length
          ? html`<${SessionList} sessions=${recent.slice(0, RECENT)} />`
          : html`<${Empty} title="Nothing here yet" hint="The sessions that you start appear here." />`
      }
    <//>`;

export const Home = () =>
  html`<div class="home stack">
    <${PageHeader} title="Start a session" description="Describe a task, then review the agent's change." />
    ${can("run") && html`<${NewSessionForm} />`}
    <${Loaded} resource=${useOwnSessions()}>${lists}<//>
  </div>`;

// A developer's first page: a prompt box, their own sessions and those of watched repositories.
import { Card, Empty, Loaded, PageHeader } from "../components/basics.js";
import { NewSessionForm } from "../components/new-session.js";
import { SessionList, useOwnSessions } from "../components/session-list.js";
import { can } from "../lib/auth.js";
import { html } from "../lib/preact.js";
import { href } from "../lib/router.js";
import { REPOSITORY_LABEL } from "../lib/watched.js";

const RECENT = 10;

const lists = ({ urgent, recent, watched }) =>
  html`${urgent.length > 0 && html`<${Card} title="Needs your attention"><${SessionList} sessions=${urgent} /><//>`}
    ${
      watched.length > 0 &&
      html`<${Card} title="From watched repositories" actions=${html`<a href=${href("sessions", { label: REPOSITORY_LABEL })}>All of them</a>`}>
        <${SessionList} sessions=${watched.slice(0, RECENT)} />
      <//>`
    }
    ${(recent.length > 0 || !watched.length) && html`<${Recent} recent=${recent} />`}`;

const Recent = ({ recent }) =>
  html`<${Card} title="Recent sessions" actions=${html`<a href="#/sessions">All sessions</a>`}>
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

// The user's own sessions and those of watched repositories, on the first page and beside a conversation.
import { get } from "../lib/api.js";
import { can, remembered } from "../lib/auth.js";
import { needsAttention, sessionAttention, sessionOutcome, sessionPlace, sessionTitle } from "../lib/format.js";
import { useResource, useWindowEvent } from "../lib/hooks.js";
import { html, useState } from "../lib/preact.js";
import { issueName, REPOSITORY_LABEL, reviewName } from "../lib/watched.js";
import { Badge, Loaded, Time } from "./basics.js";
import { needsAnswer } from "./question.js";

const POLL_MS = 5000;

/** A session whose first prompt was refused is closed and empty. */
const wasUsed = (/** @type {Doc<"Session">} */ { state, last_run }) => state === "open" || Boolean(last_run);

/** Load the newest sessions, and any other in which a prompt of the user waits for an answer. */
async function loadOwnSessions() {
  // On a project's own server, all sessions are the user's. An observer has none, and sees everyone's.
  const actor = can("run") && !remembered().project && "me";
  const [newest, waiting, watched] = await Promise.all([
    get("sessions", { actor, latest: true, limit: 30 }),
    get("runs", { actor, status: "waiting_tool", limit: 20 }),
    get("sessions", { label: REPOSITORY_LABEL, limit: 20 }),
  ]);
  const asking = waiting.items.filter(needsAnswer).map((run) => run.session_id);
  const missing = asking.filter((id) => !newest.items.some((session) => session.id === id));
  const sessions = [...(await Promise.all(missing.map((id) => get(`sessions/${id}`)))), ...newest.items.filter(wasUsed)];
  const urgent = sessions.filter((session) => asking.includes(session.id) || needsAttention(session));
  const isIn = (list) => (session) => list.some(({ id }) => id === session.id);
  return {
    urgent,
    recent: sessions.filter((session) => !isIn([...urgent, ...watched.items])(session)),
    watched: watched.items.filter((session) => !isIn(urgent)(session)),
  };
}

export const useOwnSessions = () => useResource("own sessions", loadOwnSessions, POLL_MS);

function Entry(/** @type {Props} */ { session, current }) {
  const pullRequest = session.checkout?.pull_request_url?.split("/").pop();
  const items = [reviewName(session), issueName(session), pullRequest && `Pull request #${pullRequest}`];
  const notes = [sessionAttention(session), sessionPlace(session), ...items];
  return html`<li>
    <a href="#/sessions/${session.id}" aria-current=${session.id === current && "page"}>
      <span class="clip" title=${sessionTitle(session)}>${sessionTitle(session) || "No prompts yet"}</span>
      <${Badge} state=${sessionOutcome(session)} />
      <small class="clip notes">${[...notes, session.agent].filter(Boolean).join(" · ")}</small>
      <small><${Time} at=${session.created_at} /></small>
    </a>
  </li>`;
}

export const SessionList = ({ sessions, current }) =>
  html`<ul class="session-list">
    ${sessions.map((session) => html`<${Entry} key=${session.id} session=${session} current=${current} />`)}
  </ul>`;

const newestFirst = (one, other) => other.created_at.localeCompare(one.created_at);

/** The list beside a conversation. On a narrow screen, a button opens it. */
export function SessionSwitcher({ current }) {
  const [open, setOpen] = useState(false);
  useWindowEvent("hashchange", () => setOpen(false));
  const list = (sessions) =>
    sessions.length
      ? html`<${SessionList} sessions=${sessions} current=${current} />`
      : html`<p class="muted padded">The sessions that you start appear here.</p>`;
  return html`<nav class="switcher ${open ? "open" : ""}" aria-label="Recent sessions">
    <div class="row spread">
      <strong>Sessions</strong>
      <button aria-expanded=${open} onClick=${() => setOpen(!open)}>Switch session</button>
      ${can("run") && html`<a class="button" href="#/home">New</a>`}
    </div>
    <div class="entries">
      <${Loaded} resource=${useOwnSessions()}>${({ urgent, recent, watched }) => list([...urgent, ...[...recent, ...watched].toSorted(newestFirst)])}<//>
    </div>
  </nav>`;
}

// A lead's children, and the messages that an agent has received.
import { useActors } from "../lib/actors.js";
import { cost, count, tokens } from "../lib/format.js";
import { useApi } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { href } from "../lib/router.js";
import { PolledCalls } from "./activity.js";
import { Badge, Card } from "./basics.js";
import { Question } from "./question.js";

/** Show a message as a prompt, with its sender. A list of messages has no texts. */
export function Message(/** @type {{message: Doc<"AgentMessage">}} */ { message: { id, session_id, sender, state } }) {
  const text = useApi(`sessions/${session_id}/messages/${id}`, {}, 0).data?.text;
  const actors = useActors();
  const name = sender.name ?? (sender.session_id ? "another agent" : actors.name(sender.by));
  return html`<p class="bubble text">${text}</p>
    <small class="author">
      From ${sender.session_id ? html`<a href=${href(`sessions/${sender.session_id}`)}>${name}</a>` : name}
      ${!["delivered", "acked"].includes(state) && html` <${Badge} state=${state} />`}
    </small>`;
}

function Child(/** @type {{child: Doc<"Child">}} */ { child }) {
  const state = { asking: "needs_answer", idle: child.run_status }[child.state] ?? child.state;
  const facts = [
    child.agent,
    child.changed_files > 0 && `${count(child.changed_files, "file")} ${child.unapplied ? "not applied" : "applied"}`,
    child.usage.output_tokens != null && `${tokens(child.usage)} tokens`,
    child.usage.cost_usd != null && cost(child.usage),
  ];
  return html`<div class="row spread">
      <div class="row"><a href=${href(`sessions/${child.session_id}`)}>${child.name}</a><${Badge} state=${state} /></div>
      <small>${facts.filter(Boolean).join(" · ")}</small>
    </div>
    ${child.run_id && html`<${PolledCalls} id=${child.run_id} live=${child.state !== "idle"} />`}
    ${child.state === "asking" && html`<${Question} id=${child.run_id} />`}`;
}

export function Children(/** @type {Props} */ { session }) {
  const children = useApi(session.delegate_to && `sessions/${session.id}/children`).data?.items ?? [];
  if (!children.length) return null;
  return html`<${Card} title="Children" padded>
    ${children.map((child) => html`<${Child} key=${child.name} child=${child} />`)}
  <//>`;
}

// A conversation's model and permissions. A change is saved at once and applies from the next prompt.
import { patch } from "../lib/api.js";
import { useAgent } from "../lib/hooks.js";
import { html, useLayoutEffect, useRef, useState } from "../lib/preact.js";
import { ErrorNotice, Notice } from "./basics.js";
import { Field } from "./dialog.js";

const LEVELS = { read_only: "Read only", plan: "Plan first", ask: "Ask first", edit: "Allow edits", all: "Allow everything" };

function blurOnEnter(event) {
  if (event.key !== "Enter") return;
  event.preventDefault();
  event.target.blur();
}

/** Return the `controls`, and `saved`, which waits for their changes and says whether all were accepted. */
export function useSessionControls(/** @type {Doc<"Session">} */ session) {
  const supported = useAgent(session.agent)?.options ?? [];
  const [edits, setEdits] = useState({});
  const [error, setError] = useState();
  const [removedModel, setRemovedModel] = useState();
  const saving = useRef(new Set()).current;
  const edit = (name, value) => setEdits((before) => ({ ...before, [name]: value }));
  useLayoutEffect(() => edit("model", undefined), [session.model]);
  const shown = { ...session, permissions: session.own_permissions ? "own" : session.permissions };
  useLayoutEffect(() => edit("permissions", undefined), [shown.permissions]);

  async function save({ target: { name, value } }) {
    const request = patch(`sessions/${session.id}`, { [name]: value.trim() || null });
    saving.add(request);
    setError(undefined);
    try {
      await request;
      if (name === "model") setRemovedModel(!value.trim() && session.last_run && session.model);
    } catch (error) {
      setError(error);
      edit(name, undefined);
    }
    saving.delete(request);
    dispatchEvent(new Event("oah:changed"));
  }

  const busy = Boolean(session.active_run_id);
  const field = (label, name, props) =>
    html`<${Field} label=${label} name=${name} value=${edits[name] ?? shown[name] ?? ""} disabled=${busy}
      title=${busy ? "You can change this between turns" : null}
      onInput=${({ target }) => edit(name, target.value)} onChange=${save} ...${props} />`;
  const levels = Object.entries(LEVELS).filter(([level]) => supported.includes(`permissions=${level}`));
  // Only `oah exec` can choose this level, because it reads the settings.
  const own = session.own_permissions ? { own: "Your settings" } : {};
  const fields = [
    supported.includes("model") && field("Model", "model", { placeholder: "Agent's choice", onKeyDown: blurOnEnter }),
    levels.length > 0 && field("Permissions", "permissions", { options: { ...own, "": "Default", ...Object.fromEntries(levels) } }),
  ];
  // An agent that resumes a conversation, as Claude Code does, takes the model from its transcript.
  const warning =
    removedModel &&
    !session.model &&
    html`<${Notice} tone="warn" title="The agent may stay on ${removedModel}">
      Enter another model, or <code>default</code> for Claude Code.
    <//>`;
  return {
    controls: fields.some(Boolean) && html`<div class="controls">${fields}</div>${warning}<${ErrorNotice} error=${error} />`,
    saved: async () => (await Promise.allSettled(saving)).every(({ status }) => status === "fulfilled"),
  };
}

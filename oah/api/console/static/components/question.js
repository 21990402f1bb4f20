// An agent's question or permission request, with its answers.
import { post } from "../lib/api.js";
import { can } from "../lib/auth.js";
import { useDraft } from "../lib/drafts.js";
import { useAction, useApi, withValues } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { Code, ErrorNotice, Loaded, Time } from "./basics.js";
import { Edit } from "./hunks.js";

const LASTING = /always|never|don.t ask|auto.accept|auto mode|bypass|allow all|(this|the) session/i;

export const needsAnswer = (run) => run.wait_reason?.code === "waiting_input";

function Choices(/** @type {Props} */ { question: { choices, kind }, answer }) {
  const isLasting = ({ words }) => kind === "permission" && LASTING.test(words);
  const style = (choice) => (isLasting(choice) ? "lasting" : /^yes/i.test(choice.words) ? "primary" : "");
  const button = (choice) =>
    html`<button class=${style(choice)} disabled=${answer.busy} onClick=${() => answer.run(choice.key)}>${choice.words}</button>`;
  return html`<div class="row">${choices.filter((each) => !isLasting(each)).map(button)}</div>
    ${choices.some(isLasting) && html`<div class="row"><small>Also for later requests:</small>${choices.filter(isLasting).map(button)}</div>`}`;
}

/** Refuse a permission request, and tell the agent what to do instead. */
function RefusalForm(/** @type {Props} */ { answer, text, setText }) {
  return html`<form class="row" onSubmit=${withValues(() => answer.run("no", text))}>
    <input aria-label="Instead of this" placeholder="Tell the agent what to do instead" autocomplete="off" required
      value=${text} onInput=${(event) => setText(event.target.value)} />
    <button disabled=${answer.busy}>Refuse</button>
  </form>`;
}

function AnswerForm(/** @type {Props} */ { run, question }) {
  // The number keeps a late click from answering the agent's next question.
  const answer = useAction((input, reason) =>
    post(`runs/${run.id}/input`, { input, reason, question: question?.number }),
  );
  const resume = useAction(() => post(`runs/${run.id}/resume`));
  const [text, setText] = useDraft(`answer.${run.id}.${question?.number}`, "");
  if (answer.result || question?.answered)
    return html`<p role="status">Answered. The run resumes when a slot is free.</p>`;
  if (!can("run")) return html`<p class="muted">Answering needs a key with the run scope.</p>`;
  const { choices = [], multiple, free } = question ?? {};
  const takesReason = question?.kind === "permission" && !free && choices.length > 0;
  const checkbox = ({ key, words }) => html`<label class="row"><input type="checkbox" name=${key} />${words}</label>`;
  const submit = (checked) => answer.run([...Object.keys(checked), text].filter(Boolean).join(", "));
  return html`${choices.length > 0 && !multiple && html`<${Choices} question=${question} answer=${answer} />`}
    ${
      (free || !choices.length) &&
      html`<form class="stack" onSubmit=${withValues(submit)}>
      ${multiple && choices.map(checkbox)}
      <div class="row">
        <input aria-label="Answer" placeholder="Type an answer" autocomplete="off" required=${!multiple} value=${text}
          onInput=${(event) => setText(event.target.value)} />
        <button class="primary" disabled=${answer.busy}>Answer</button>
        ${!question && html`<button type="button" disabled=${resume.busy} onClick=${resume.run}>Resume</button>`}
      </div>
    </form>`
    }
    ${takesReason && html`<${RefusalForm} answer=${answer} text=${text} setText=${setText} />`}
    <${ErrorNotice} error=${answer.error ?? resume.error} />`;
}

export function Question({ id }) {
  function show(/** @type {Doc<"RunDetail">} */ run) {
    const { question } = run;
    if (!needsAnswer(run)) return null;
    const text = question?.text ?? run.wait_reason.message;
    const [, tool, request = text] = /^(Allow this tool call .*)\n([^]*)/.exec(text) ?? [];
    const edits = question?.edits ?? [];
    const isPath = (line) => edits.some(({ path }) => line === path);
    const details = request
      .split("\n")
      .filter((line) => !isPath(line))
      .join("\n");
    return html`<div class="question stack">
      <div class="row spread">
        <strong>${tool ?? (question?.kind === "permission" ? "Permission requested" : "Input requested")}</strong>
        ${question?.deadline && html`<small>Expires <${Time} at=${question.deadline} /></small>`}
      </div>
      ${details && html`<${Code} text=${details} />`}
      ${edits.map((edit) => html`<${Edit} edit=${edit} whole />`)}
      ${question?.incomplete && html`<p class="muted">This may be only part of the request.</p>`}
      <${AnswerForm} key="${run.attempt} ${question?.number}" run=${run} question=${question} />
    </div>`;
  }
  return html`<${Loaded} resource=${useApi(`runs/${id}`)}>${show}<//>`;
}

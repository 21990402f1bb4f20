// The parts of a run that several pages show: its reply, its question, and why it waits or failed.
import { get, post } from "../lib/api.js";
import { can } from "../lib/auth.js";
import { isFinished, sentence, words } from "../lib/format.js";
import { useAction, useApi, useResource, withValues } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { Code, Download, ErrorNotice, Loaded, Notice, Time } from "./basics.js";
import { Markdown } from "./markdown.js";

/** Sources that hold a model's own text. Command output and screen text keep their layout instead. */
const MARKDOWN_SOURCES = ["transcript", "acp"];

export const needsAnswer = (run) => run.wait_reason?.code === "waiting_input";

export function Reply({ run }) {
  const result = useResource(`${run.id} ${run.ended_at}`, () => get(`runs/${run.id}/result`), 0);
  function show({ output, output_complete, result_source }) {
    if (!output)
      return html`<p class="muted">${isFinished(run) ? "No reply." : "The reply appears when the run ends."}</p>`;
    return html`<${MARKDOWN_SOURCES.includes(result_source) ? Markdown : Code} text=${output} />
      ${!output_complete &&
      html`<${Download} label="Download full output" path="runs/${run.id}/output" name="${run.id}.txt" />`}`;
  }
  return html`<${Loaded} resource=${result}>${show}<//>`;
}

function AnswerForm({ run, question }) {
  // The number keeps a late click from answering the agent's next question.
  const answer = useAction((input) => post(`runs/${run.id}/input`, { input, question: question?.number }));
  const resume = useAction(() => post(`runs/${run.id}/resume`));
  if (answer.result || question?.answered)
    return html`<p role="status">Answered. The run resumes when a slot is free.</p>`;
  if (!can("run")) return html`<p class="muted">Answering needs a key with the run scope.</p>`;
  const choices = question?.choices ?? [];
  const placeholder = question?.multiple ? "Several, such as 1, 3" : "Type an answer";
  const choice = ({ key, words }) =>
    html`<button disabled=${answer.busy} onClick=${() => answer.run(key)}>${question.multiple && `${key}. `}${words}</button>`;
  return html`<div class="row">
      ${choices.map(choice)}
      ${
        (question?.free || !choices.length) &&
        html`<form class="row" onSubmit=${withValues(({ text }) => answer.run(text))}>
        <input name="text" aria-label="Answer" placeholder=${placeholder} autocomplete="off" required />
        <button class="primary" disabled=${answer.busy}>Answer</button>
      </form>`
      }
      ${!question && html`<button disabled=${resume.busy} onClick=${resume.run}>Resume</button>`}
    </div>
    <${ErrorNotice} error=${answer.error ?? resume.error} />`;
}

function Question({ id }) {
  function show(run) {
    const { question } = run;
    if (!needsAnswer(run)) return null;
    return html`<div class="question stack">
      <div class="row spread">
        <strong>${question?.kind === "permission" ? "Permission requested" : "Input requested"}</strong>
        ${question?.deadline && html`<small>Expires <${Time} at=${question.deadline} /></small>`}
      </div>
      <${Code} text=${question?.text ?? run.wait_reason.message} />
      ${question?.incomplete && html`<p class="muted">This may be only part of the request.</p>`}
      <${AnswerForm} key="${run.attempt} ${question?.number}" run=${run} question=${question} />
    </div>`;
  }
  return html`<${Loaded} resource=${useApi(`runs/${id}`)}>${show}<//>`;
}

export function RunNotices({ run }) {
  const notice = (tone, reason) =>
    reason && html`<${Notice} tone=${tone} title=${words(reason.code)}>${sentence(reason.message ?? "")}<//>`;
  return html`${notice(run.status === "cancelled" ? "neutral" : "bad", run.error)}
    ${run.warnings?.map((message) => notice("info", { code: "warning", message }))}
    ${needsAnswer(run) ? html`<${Question} id=${run.id} />` : notice("info", run.wait_reason)}`;
}

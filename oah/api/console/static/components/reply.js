// The parts of a run that several pages show: its reply, its question, and why it waits or failed.
import { get } from "../lib/api.js";
import { describeError } from "../lib/errors.js";
import { words } from "../lib/format.js";
import { useResource } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { hasModelText } from "../lib/turns.js";
import { untag } from "../lib/watched.js";
import { Code, Download, ExternalLink, Loaded, Notice, withCode } from "./basics.js";
import { ReplyImages } from "./images.js";
import { Markdown } from "./markdown.js";
import { needsAnswer, Question } from "./question.js";

export function Reply(/** @type {Props} */ { run }) {
  const result = useResource(`${run.id} ${run.ended_at}`, () => get(`runs/${run.id}/result`), 0);
  function show(/** @type {Doc<"RunResult">} */ { output, output_complete, result_source }) {
    if (!output) return html`<p class="muted">No reply.</p>`;
    return html`<${hasModelText({ result_source }) ? Markdown : Code} text=${untag(run, output)} fromEnd=${Boolean(run.error)} />
      <${ReplyImages} run=${run} text=${output} />
      ${
        !output_complete &&
        html`<${Download} label="Download full output" path="runs/${run.id}/output" name="${run.id}.txt" />`
      }`;
  }
  return html`<${Loaded} resource=${result}>${show}<//>`;
}

const KEY_ADVICE =
  "If this session began with “oah exec”, export a valid key and continue it there. " +
  "Other sessions do not use exported variables or your login. Store the provider's key with “oah secret set NAME”, " +
  "for example as ANTHROPIC_API_KEY, and enter that name under Secrets when you start a session.";

function notice(tone, reason) {
  if (!reason) return null;
  const title = words(reason.code);
  const { text, hint } = describeError(reason);
  const repeated = [`${title} `, `${title}: `].find((prefix) => text.startsWith(prefix));
  return html`<${Notice} tone=${tone} title=${title}>
    ${withCode(text.slice(repeated?.length))}${hint && html`<br />${withCode(hint)}`}
  <//>`;
}

function Publication(/** @type {Doc<"Publication">} */ { branch, commit, pull_request_url: link }) {
  if (!commit) return html`<${Notice} tone="neutral" title="No change to publish" />`;
  return html`<${Notice} tone="good" title="Pushed ${commit.slice(0, 8)}">${link ? html`<${ExternalLink} to=${link}>${link}<//>` : branch}<//>`;
}

export const RunNotices = (/** @type {Props} */ { run }) =>
  html`${notice(run.status === "cancelled" ? "neutral" : "bad", run.error)}
    ${run.error?.code === "provider_authentication" && html`<${Notice} tone="info" title="Supply a key">${KEY_ADVICE}<//>`}
    ${run.file_warnings?.map((warning) => notice("warn", warning))}
    ${run.warnings?.map((message) => notice("info", { code: "warning", message }))}
    ${run.publication && html`<${Publication} ...${run.publication} />`}
    ${needsAnswer(run) ? html`<${Question} id=${run.id} />` : notice("info", run.wait_reason)}`;

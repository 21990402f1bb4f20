// Show a run's git patch, file by file.
import { getText } from "../lib/api.js";
import { count, number } from "../lib/format.js";
import { useResource } from "../lib/hooks.js";
import { html } from "../lib/preact.js";
import { Card, Download, Empty, Loaded, Notice } from "./basics.js";

const MAX_LINES = 5000;
const HUNK = /^@@ -(\d+)\S* \+(\d+)/;
const FILE_NOTE = /^(new file|deleted file|new mode|rename|GIT binary)/;

function parsePatch(lines) {
  const files = [];
  let rows, before, after;
  for (const text of lines.filter(Boolean)) {
    const hunk = HUNK.exec(text);
    if (text.startsWith("diff --git ")) {
      [rows, before] = [[], null];
      files.push({ name: / "?b\/(.*?)"?$/.exec(text)?.[1] ?? text, rows });
    } else if (hunk) {
      [before, after] = [Number(hunk[1]), Number(hunk[2])];
      rows.push({ tone: "info", text });
    } else if (before === null) {
      if (FILE_NOTE.test(text)) rows.push({ tone: "neutral", text });
    } else if (text[0] === "+") rows.push({ tone: "good", text, after: after++ });
    else if (text[0] === "-") rows.push({ tone: "bad", text, before: before++ });
    else if (text[0] === " ") rows.push({ text, before: before++, after: after++ });
    else rows.push({ tone: "neutral", text });
  }
  return files;
}

function renderFile({ name, rows }) {
  const line = (row) =>
    html`<div class=${row.tone}><i>${row.before}</i><i>${row.after}</i><span>${row.text}</span></div>`;
  return html`<details class="diff" open><summary>${name}</summary>${rows.map(line)}</details>`;
}

function Patch({ run }) {
  const path = `runs/${run.id}/diff`;
  async function load() {
    const lines = (await getText(path)).split("\n", MAX_LINES);
    return { files: parsePatch(lines).map(renderFile), truncated: lines.length === MAX_LINES };
  }
  const actions = html`<span class="chip good">+${number(run.diff.insertions)}</span>
    <span class="chip bad">−${number(run.diff.deletions)}</span>
    <${Download} path=${path} name="${run.id}.patch" />`;
  return html`<${Card} title="${count(run.diff.files, "file")} changed" actions=${actions}>
    ${run.diff.warning && html`<${Notice} tone="warn" title=${run.diff.warning} />`}
    <${Loaded} resource=${useResource(`${run.id} ${run.ended_at}`, load, 0)}>
      ${({ files, truncated }) => html`${files}
        ${truncated &&
        html`<footer>These are the first ${number(MAX_LINES)} lines. Download the patch for the rest.</footer>`}`}
    <//>
  <//>`;
}

export function Diff({ run }) {
  const { diff } = run;
  if (diff?.files && !diff.error) return html`<${Patch} run=${run} />`;
  const hint = diff
    ? (diff.error ?? "This run changed no files.")
    : "A run in a git repository gets a diff when it ends.";
  return html`<${Card}><${Empty} title="No diff" hint=${hint} /><//>`;
}

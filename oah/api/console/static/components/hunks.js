// The highlighted lines of one file's diff.
import { number } from "../lib/format.js";
import { highlightLines } from "../lib/highlight.js";
import { html, useMemo, useState } from "../lib/preact.js";
import "../vendor/diff/diff.min.js";

const { parsePatch, structuredPatch } = globalThis.Diff;
const PAGE = 1000;
const TONES = { "+": "good", "-": "bad", "\\": "neutral" };

function buildRows(hunks, path) {
  return hunks.flatMap(({ oldStart: before, newStart: after, lines }) => {
    const side = (signs) => lines.filter((line) => signs.includes(line[0])).map((line) => line.slice(1));
    const [old, now] = ["- ", "+ "].map((signs) =>
      highlightLines(side(signs).join("\n"), path.split(/[./]/).pop()).values(),
    );
    const heading = { tone: "info", content: `@@ -${before} +${after} @@` };
    const rows = lines.map((text) => ({
      text,
      tone: TONES[text[0]],
      content: text.slice(1),
      ...("- ".includes(text[0]) && { before: before++, content: old.next().value }),
      ...("+ ".includes(text[0]) && { after: after++, content: now.next().value }),
    }));
    return [heading, ...rows];
  });
}

/** A fragment may end inside a line. Ending both sides alike avoids a "No newline" note without adding an empty line. */
function compare(edit) {
  const sides = [edit.old ?? "", edit.new ?? ""];
  const end = sides.some((text) => text && !text.endsWith("\n")) ? "\n" : "";
  return structuredPatch("", "", ...sides.map((text) => text && text + end));
}

/** Show a git `patch` or an `edit` with old and new text. `onLine` makes the line numbers buttons. */
export function Hunks({ path, patch, edit, onLine, below }) {
  const [limit, setLimit] = useState(PAGE);
  const rows = useMemo(() => {
    const files = edit ? [compare(edit)] : parsePatch(patch);
    return buildRows(
      files.flatMap(({ hunks }) => hunks),
      path,
    );
  }, [patch, edit?.old, edit?.new]);
  function line(row) {
    // An edit may be a fragment of its file, so its line numbers are unknown.
    const numbers = !edit && html`<i>${row.before}</i><i>${row.after}</i>`;
    const label = row.after ? `line ${row.after}` : row.before && `removed line ${row.before}`;
    return html`<div class="line ${row.tone ?? ""}">
        ${
          onLine && label
            ? html`<button class="numbers" aria-label="Comment on ${label}" onClick=${() => onLine(label, row.text)}>${numbers}</button>`
            : html`<div class="numbers">${numbers}</div>`
        }
        <span>${row.text?.[0]}${row.content}</span>
      </div>
      ${label && below?.(label, row.text)}`;
  }
  return html`${rows.slice(0, limit).map(line)}
    ${
      rows.length > limit &&
      html`<p class="padded"><button onClick=${() => setLimit(limit + PAGE)}>Show more (${number(rows.length - limit)} lines)</button></p>`
    }`;
}

// The highlighted lines of one file's diff.
import { addContext, buildRows, editHunks, matchesFile, pairRows, patchHunks } from "../lib/diff-rows.js";
import { count, number, revealControls, shortenPath } from "../lib/format.js";
import { renderTokens, tokenizeLines } from "../lib/highlight.js";
import { useAction } from "../lib/hooks.js";
import { html, useMemo, useState } from "../lib/preact.js";
import { ErrorNotice } from "./basics.js";

const PAGE = 1000;
const CONTEXT_STEP = 20;
const TONES = { "+": "good", "-": "bad", "\\": "neutral" };

/** Return the hunks with the context that the reader has opened, and an action that opens more of one gap. */
function useContext(hunks, loadFile) {
  const [{ file, opened }, setState] = useState({ file: undefined, opened: [] });
  const open = useAction(async (gap) => {
    const lines = file ?? (await loadFile()).replace(/\n$/, "").split("\n");
    if (!matchesFile(hunks, lines)) throw new Error("the file has changed since this diff was taken");
    setState({ file: lines, opened: Object.assign([...opened], { [gap]: (opened[gap] ?? 0) + CONTEXT_STEP }) });
  });
  const widened = useMemo(() => addContext(hunks, file, opened), [hunks, opened]);
  const last = widened.at(-1);
  const continues = last && (file ? last.newStart + last.newLines <= file.length : last.lines.at(-1)[0] === " ");
  return { widened, continues, open };
}

/**
 * Show a git `patch` or an `edit` with old and new text, in one column or `split` into two.
 *
 * `onLine` makes the line numbers buttons. `loadFile` returns the file's new text, so that the reader can see more of it.
 */
export function Hunks({ path, patch, edit, split, loadFile, onLine, below }) {
  const [limit, setLimit] = useState(PAGE);
  const hunks = useMemo(() => (edit ? editHunks(edit) : patchHunks(patch)), [patch, edit?.old, edit?.new]);
  const { widened, continues, open } = useContext(hunks, loadFile);
  const entries = useMemo(() => {
    const tokenize = (text) => tokenizeLines(text, path.split(/[./]/).pop());
    return widened.flatMap((hunk, gap) => {
      const rows = buildRows(hunk, tokenize);
      return [...(hunk.hidden ? [{ gap, hidden: hunk.hidden }] : []), ...(split ? pairRows(rows) : rows)];
    });
  }, [widened, split]);

  const labelOf = (row) => (row.after ? `line ${row.after}` : row.before && `removed line ${row.before}`);
  const comment = (row) => labelOf(row) && below?.(labelOf(row), row.text);
  function line(row, sides) {
    if (!row) return html`<div class="line absent"></div>`;
    // An edit may be a fragment of its file, so its line numbers are unknown.
    const [numbers, label] = [!edit && sides.map((name) => html`<i data-number=${row[name]}></i>`), labelOf(row)];
    return html`<div class="line ${TONES[row.text[0]] ?? ""}">
      ${
        onLine && label
          ? html`<button class="numbers" aria-label="Comment on ${label}" onClick=${() => onLine(label, row.text)}>${numbers}</button>`
          : html`<div class="numbers">${numbers}</div>`
      }
      <span>${row.text[0]}${renderTokens(row.tokens)}</span>
    </div>`;
  }
  const gapLine = (gap, text) =>
    loadFile
      ? html`<button class="gap info" disabled=${open.busy} onClick=${() => open.run(gap)}>Show ${text}</button>`
      : html`<div class="gap neutral">${text}</div>`;
  function show(entry) {
    if (entry.hidden) return gapLine(entry.gap, count(entry.hidden, "unchanged line"));
    if (!split) return [line(entry, ["before", "after"]), comment(entry)];
    const [left, right] = entry;
    return html`<div class="pair">${line(left, ["before"])}${line(right, ["after"])}</div>
      ${[...new Set(entry)].filter(Boolean).map(comment)}`;
  }
  return html`<${ErrorNotice} error=${open.error} />
    ${entries.slice(0, limit).map(show)}
    ${
      entries.length > limit
        ? html`<p class="padded"><button onClick=${() => setLimit(limit + PAGE)}>Show more (${number(entries.length - limit)} lines)</button></p>`
        : loadFile && continues && gapLine(hunks.length, "the following lines")
    }`;
}

/** Show an agent's change to one file, given as `{path, old, new}`. An approval shows the `whole` path. */
export const Edit = ({ edit, whole }) =>
  html`<details class="diff edit card" open>
    <summary title=${edit.path}>${revealControls(whole ? edit.path : shortenPath(edit.path))}</summary>
    <${Hunks} path=${edit.path} edit=${edit} />
  </details>`;

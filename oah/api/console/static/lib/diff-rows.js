// Turn the hunks of a diff into rows. This module does not use the DOM.
import "../vendor/diff/diff.min.js";
import { revealControls } from "./format.js";

/** @typedef {{oldStart: number, newStart: number, newLines: number, lines: string[], hidden?: number}} Hunk */
/** @typedef {{text: string, name?: string, changed?: boolean}} Token */
/** @typedef {{text: string, before?: number, after?: number, tokens: Token[]}} Row */

const { diffWordsWithSpace, parsePatch, structuredPatch } = globalThis.Diff;
const MAX_COMPARED_LENGTH = 1000;

/** @returns {Hunk[]} */
export const patchHunks = (patch) => parsePatch(patch).flatMap(({ hunks }) => hunks);

/**
 * Compare an edit's old and new text. A fragment may end inside a line. Ending both sides alike avoids a
 * "No newline" note without adding an empty line.
 * @returns {Hunk[]}
 */
export function editHunks(edit) {
  const sides = [edit.old ?? "", edit.new ?? ""];
  const end = sides.some((text) => text && !text.endsWith("\n")) ? "\n" : "";
  return structuredPatch("", "", ...sides.map((text) => text && text + end)).hunks;
}

const side = (hunk, signs) => hunk.lines.filter((line) => signs.includes(line[0])).map((line) => line.slice(1));

/** Return whether `file`, a list of lines, has the new side of every hunk. */
export const matchesFile = (hunks, file) =>
  hunks.every((hunk) => side(hunk, "+ ").every((line, index) => file[hunk.newStart - 1 + index] === line));

/**
 * Add lines of `file` around the hunks, and count the lines that stay `hidden` above each.
 *
 * `opened[n]` is the number of lines to show at each end of the gap above hunk n. The last gap follows the last hunk.
 * @returns {Hunk[]}
 */
export function addContext(hunks, file = [], opened = []) {
  const context = (from, to) => file.slice(from - 1, to - 1).map((line) => ` ${line}`);
  let next = 1;
  return hunks.map(({ oldStart, newStart, newLines, lines }, index) => {
    const start = Math.max(next, newStart - (opened[index] ?? 0));
    const end = newStart + newLines;
    const limit = hunks[index + 1]?.newStart ?? file.length + 1;
    const hidden = start - next;
    next = Math.max(end, Math.min(limit, end + (opened[index + 1] ?? 0)));
    const widened = [...context(start, newStart), ...lines, ...context(end, next)];
    return { oldStart: oldStart - (newStart - start), newStart: start, newLines: next - start, lines: widened, hidden };
  });
}

/**
 * Number a hunk's lines, reveal their invisible characters and mark their changed words.
 * `tokenize` splits source code into the tokens of each line.
 * @param {Hunk} hunk
 * @param {(text: string) => Token[][]} tokenize
 * @returns {Row[]}
 */
export function buildRows(hunk, tokenize) {
  let { oldStart: before, newStart: after } = hunk;
  const lines = hunk.lines.map((line) => revealControls(line[0] === " " ? line.replace(/\r$/, "") : line));
  const [old, now] = ["- ", "+ "].map((signs) => tokenize(side({ lines }, signs).join("\n")).values());
  const rows = lines.map((text) => ({
    text,
    tokens: [{ text: text.slice(1) }],
    ...("- ".includes(text[0]) && { before: before++, tokens: old.next().value }),
    ...("+ ".includes(text[0]) && { after: after++, tokens: now.next().value }),
  }));
  for (const [removed, added] of pairRows(rows)) {
    if (removed && added && removed !== added) markWords(removed, added);
  }
  return rows;
}

/**
 * Return `[left, right]` pairs: each removed line beside the line that replaced it, and other lines beside themselves.
 * @param {Row[]} rows
 * @returns {(Row | undefined)[][]}
 */
export function pairRows(rows) {
  const pairs = [];
  let unmatched = 0;
  for (const row of rows.filter(({ text }) => text[0] !== "\\")) {
    if (row.text[0] === "-") {
      pairs.push([row, undefined]);
      unmatched++;
    } else if (row.text[0] === "+" && unmatched) {
      pairs[pairs.length - unmatched--][1] = row;
    } else {
      pairs.push([row.text[0] === "+" ? undefined : row, row]);
      unmatched = 0;
    }
  }
  return pairs;
}

/** Mark the words that differ, unless the lines have little in common. */
function markWords(removed, added) {
  const longest = Math.max(removed.text.length, added.text.length);
  if (longest > MAX_COMPARED_LENGTH) return;
  const parts = diffWordsWithSpace(removed.text.slice(1), added.text.slice(1));
  const common = parts.filter((part) => !part.added && !part.removed).map((part) => part.value.trim());
  if (common.join("").length < longest / 4) return;
  const own = (other) => parts.filter((part) => !part[other]);
  removed.tokens = splitTokens(removed.tokens, own("added"));
  added.tokens = splitTokens(added.tokens, own("removed"));
}

/** Cut tokens at the borders of `parts`, which hold the same text. */
function splitTokens(tokens, parts) {
  const changed = parts.flatMap((part) => Array(part.value.length).fill(part.added || part.removed));
  const pieces = [];
  let offset = 0;
  for (const { text, name } of tokens) {
    for (let start = 0, end = 1; start < text.length; end++) {
      if (end < text.length && changed[offset + end] === changed[offset + start]) continue;
      pieces.push({ text: text.slice(start, end), name, changed: changed[offset + start] });
      start = end;
    }
    offset += text.length;
  }
  return pieces;
}

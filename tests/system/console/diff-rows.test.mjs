import assert from "node:assert/strict";
import { createRequire } from "node:module";
import test from "node:test";

// In a browser, the library assigns this global itself.
globalThis.Diff = createRequire(import.meta.url)("../../../oah/api/console/static/vendor/diff/diff.min.js");
const { addContext, buildRows, editHunks, matchesFile, pairRows, patchHunks } =
  await import("../../../oah/api/console/static/lib/diff-rows.js");

const plain = (text) => text.split("\n").map((text) => [{ text }]);
const changedWords = ({ tokens }) => tokens.filter(({ changed }) => changed).map(({ text }) => text);
const rowsOf = (...lines) => buildRows({ oldStart: 1, newStart: 1, lines }, plain);

const OLD = Array.from({ length: 100 }, (_, index) => `line ${index + 1}`);
const FILE = OLD.toSpliced(69, 1).toSpliced(29, 1, "first", "second");
const HUNKS = editHunks({ old: `${OLD.join("\n")}\n`, new: `${FILE.join("\n")}\n` });

test("only the words that differ are marked", () => {
  const rows = rowsOf("-total = price * count", "+total = price * quantity");
  assert.deepEqual(rows.map(changedWords), [["count"], ["quantity"]]);
  assert.equal(rows[1].tokens.map(({ text }) => text).join(""), "total = price * quantity");
});

test("unrelated lines have no marks", () => {
  assert.deepEqual(rowsOf("-import os", "+return 42").map(changedWords), [[], []]);
});

test("a removed line stands beside its replacement", () => {
  const pairs = pairRows(rowsOf(" a", "-b", "-c", "+B", " d", "+e", "-f", "\\ No newline at end of file"));
  assert.deepEqual(
    pairs.map((pair) => pair.map((row) => row?.text ?? "").join("|")),
    [" a| a", "-b|+B", "-c|", " d| d", "|+e", "-f|"],
  );
});

test("hunks count the lines that are hidden above them", () => {
  assert.deepEqual(
    addContext(HUNKS).map(({ hidden }) => hidden),
    [25, 31],
  );
});

test("opened context shows each line once, with its numbers", () => {
  for (const amount of [5, 20, 1000]) {
    const hunks = addContext(HUNKS, FILE, [amount, amount, amount]);
    const rows = hunks.flatMap((hunk) => buildRows(hunk, plain));
    for (const { text, before, after } of rows) {
      if (before) assert.equal(OLD[before - 1], text.slice(1));
      if (after) assert.equal(FILE[after - 1], text.slice(1));
    }
    const shown = rows.filter(({ after }) => after).map(({ after }) => after);
    assert.equal(new Set(shown).size, shown.length);
    assert.equal(shown.length + hunks[0].hidden + hunks[1].hidden, shown.at(-1));
  }
});

test("a file that changed after the diff does not match it", () => {
  assert.ok(matchesFile(HUNKS, FILE));
  assert.ok(!matchesFile(HUNKS, ["inserted", ...FILE]));
});

test("rows show control and bidirectional characters", () => {
  const [hunk] = patchHunks("--- a/x\n+++ b/x\n@@ -1 +1,2 @@\n same\r\n+a\u202eb\x1b[2K\rc\u{e0041}\té\n");
  const shown = buildRows(hunk, plain);
  assert.deepEqual(
    shown.map(({ tokens }) => tokens[0].text),
    ["same", "a\\u202eb\\x1b[2K\\rc\\U000e0041\té"],
  );
});

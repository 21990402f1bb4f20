import assert from "node:assert/strict";
import test from "node:test";
import { addEvent, findCommand, findEdits, interleave } from "../../../oah/api/console/static/lib/turns.js";

const say = (text) => ({ type: "run.output", data: { text } });
const call = (step) => ({ type: "run.step_started", data: { step, kind: "tool" } });
const STEPS = [{ number: 2 }, { number: 4 }];

test("messages return between the stored steps, without the reply", () => {
  const entries = [say("I will "), say("look."), call(2), call(4), say("\n\nDone.")].reduce(addEvent, []);
  assert.deepEqual(interleave(STEPS, entries, "Done."), [{ text: "I will look." }, ...STEPS]);
});

test("the reply is removed from an event that also holds an earlier message", () => {
  const entries = [call(2), call(4), say("Testing.\n\nDone.")].reduce(addEvent, []);
  assert.deepEqual(interleave(STEPS, entries, "Done."), [...STEPS, { text: "Testing.\n\n" }]);
});

test("a last message that is not the reply is kept", () => {
  const entries = [call(2), call(4), say("Half a thought")].reduce(addEvent, []);
  assert.deepEqual(interleave(STEPS, entries), [...STEPS, { text: "Half a thought" }]);
});

test("steps remain after their events are deleted", () => {
  assert.deepEqual(interleave(STEPS, [], "Done."), STEPS);
});

test("a new attempt starts with no entries", () => {
  assert.deepEqual([say("lost"), { type: "run.started" }].reduce(addEvent, []), []);
});

test("edits are found in each form that agents report", () => {
  const edit = { path: "a.py", old: "x", new: "y" };
  const change = { old_string: "x", new_string: "y" };
  assert.deepEqual(findEdits({ input: { file_path: "a.py", ...change } }), [edit]);
  assert.deepEqual(findEdits({ input: { file_path: "a.py", edits: [change, change] } }), [edit, edit]);
  assert.deepEqual(findEdits({ input: { file_path: "a.py", content: "y" } }), [{ ...edit, old: "" }]);
  assert.deepEqual(findEdits({ input: "Edit a.py", edits: [edit] }), [edit]);
  assert.deepEqual(findEdits({ input: { file_path: "a.py", patch: "-x +y" }, edits: [edit] }), [edit]);
  assert.deepEqual(findEdits({ input: { file_path: "a.py" } }), []);
  assert.deepEqual(findEdits({ input: { file_path: "a.py", ...change }, edits: "truncated" }), [edit]);
  assert.deepEqual(findEdits({ edits: "truncated" }), []);
  assert.deepEqual(findEdits({}), []);
});

test("a path at the start of a prompt is not a command", () => {
  assert.deepEqual(["/compact", " /review 12", "/etc/hosts is wrong", "see /help"].map(findCommand), [
    "/compact",
    "/review",
    undefined,
    undefined,
  ]);
});

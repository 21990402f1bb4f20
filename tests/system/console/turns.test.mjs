import assert from "node:assert/strict";
import test from "node:test";
import { addEvent, findCommand, findEdits, interleave, orderTurns, stepState } from "../../../oah/api/console/static/lib/turns.js";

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

test("a new attempt keeps the earlier entries, and abandons their open calls", () => {
  const events = [{ ...call(2), attempt: 1 }, { ...say("lost"), attempt: 1 }, { type: "run.started" }, { ...say("new"), attempt: 2 }];
  assert.deepEqual(events.reduce(addEvent, []), [
    { step: 2, kind: "tool", attempt: 1, state: "abandoned" },
    { text: "lost", attempt: 1 },
    { text: "new", attempt: 2 },
  ]);
});

test("a call shows its true end", () => {
  const [before, stop, after] = ["00", "01", "02"].map((second) => `2026-01-01T00:00:${second}Z`);
  const cancelled = { status: "cancelled", cancel_requested_at: stop };
  for (const [step, run, expected] of [
    [{}, { status: "running" }, "running"],
    [{}, { status: "waiting_tool" }, "waiting"],
    [{ attempt: 1 }, { status: "running", attempt: 2 }, "abandoned"],
    [{ state: "abandoned" }, { status: "running" }, "abandoned"],
    [{ state: "started" }, { status: "failed" }, "abandoned"],
    [{ outcome: "failed", ended_at: before }, cancelled, "failed"],
    [{ outcome: "failed", ended_at: after }, cancelled, "stopped"],
    [{ outcome: "completed", ended_at: after }, cancelled, "completed"],
    [{ outcome: "failed", ended_at: after }, { status: "failed", cancel_requested_at: null }, "failed"],
  ]) {
    assert.equal(stepState(step, run), expected, JSON.stringify([step, run]));
  }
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

test("a removed prompt stays behind the turns for which it has waited", () => {
  const run = (id, status, attempt) => ({ id, status, attempt, created_at: `2026-01-01T00:00:0${id}Z` });
  const byExecution = [run(1, "completed", 1), run(4, "cancelled", 0), run(2, "running", 1), run(3, "queued", 0), run(5, "queued", 0)];
  assert.deepEqual(orderTurns(byExecution.toReversed()).map(({ id }) => id), [1, 2, 3, 4, 5]);
});

test("a path at the start of a prompt is not a command", () => {
  assert.deepEqual(["/compact", " /review 12", "/etc/hosts is wrong", "see /help"].map(findCommand), [
    "/compact",
    "/review",
    undefined,
    undefined,
  ]);
});

const own = (step, name) => ({ type: "run.step_started", data: { step, name, kind: "step" } });
const end = (step) => ({ type: "run.step_finished", data: { step, outcome: "completed" } });

test("the output of OAH's own steps stays inside them, even if it was recorded early", () => {
  const events = [say("Cloning"), own(1, "checkout"), say("..."), end(1), say("I will look."), call(2), end(2)];
  events.push(say("Done."), say("early"), own(3, "check"), say("3 passed"), end(3), say("late"));
  assert.deepEqual(interleave([{ number: 1 }, { number: 2 }, { number: 3 }], events.reduce(addEvent, []), "Done."), [
    { number: 1, log: "Cloning..." },
    { text: "I will look." },
    { number: 2 },
    { number: 3, log: "3 passed" },
  ]);
});

test("a script's own step does not hide its output", () => {
  assert.equal([own(1, "download"), say("50%")].reduce(addEvent, []).at(-1).text, "50%");
});

test("a reply that was recorded before an earlier tool call is still left out", () => {
  const entries = [say("I will look."), say("Done."), call(2), call(4)].reduce(addEvent, []);
  assert.deepEqual(interleave(STEPS, entries, "Done."), [{ text: "I will look." }, ...STEPS]);
});

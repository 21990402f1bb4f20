import assert from "node:assert/strict";
import test from "node:test";
import * as format from "../../../oah/api/console/static/lib/format.js";

const IDLE = { state: "open", activity: "idle", holds: [], file_warnings: [], last_run: null };
const describe = (changes) =>
  [format.sessionOutcome, format.sessionAttention].map((each) => each({ ...IDLE, ...changes }));

test("a session shows its activity, or else its last run's outcome", () => {
  const failed = { status: "failed", error_code: "push_rejected" };
  assert.deepEqual(describe({}), ["idle", undefined]);
  assert.deepEqual(describe({ last_run: failed }), ["failed", "Push rejected"]);
  assert.deepEqual(describe({ last_run: failed, activity: "working" }), ["working", undefined]);
  assert.deepEqual(describe({ last_run: { status: "completed" }, checkout: { check: "failed" } }), [
    "completed",
    "Check failed",
  ]);
  assert.deepEqual(describe({ activity: "queued", holds: [{ reason: "paused" }] }), ["queued", "Held: paused"]);
});

test("a repository is named by the end of its address", () => {
  for (const url of ["https://git.example.test/team/shop.git", "git@example.test:team/shop.git", "/srv/team/shop/"])
    assert.equal(format.repositoryName(url), "team/shop");
});

test("only an actor with a readable name is shown as an author", () => {
  const actors = ["person:ann@example.test", "schedule:nightly", "key:key_1", null];
  assert.deepEqual(actors.map(format.authorName), ["ann@example.test", "schedule:nightly", undefined, undefined]);
});

test("a change tells an empty host list from none", () => {
  const changes = { permissions: { from: null, to: "all" }, allowed_hosts: { from: [], to: null } };
  assert.deepEqual(format.describeChanges(changes), ["permissions: not set → all", "allowed_hosts: [] → not set"]);
});

test("durations use the two largest units", () => {
  assert.deepEqual([0.25, 9.5, 61, 3660, 90_000].map(format.duration), ["250ms", "9.5s", "1m 1s", "1h 1m", "1d 1h"]);
});

test("small costs keep their digits, and an unknown cost is not zero", () => {
  assert.deepEqual([0.0123, 1.5, 0, null].map(format.dollars), ["$0.0123", "$1.50", "$0.00", format.NONE]);
});

test("a session's title begins with its key", () => {
  assert.equal(format.sessionTitle({ key: "ticket-7", first_prompt: "Late order\nmore" }), "ticket-7 · Late order");
  assert.equal(format.sessionTitle({ key: "ticket-7", title: "ticket-7" }), "ticket-7");
  assert.equal(format.sessionTitle({ key: null, title: "Refund" }), "Refund");
  assert.equal(format.sessionTitle({}), "");
});

const KEYS = [
  { id: "key_1", name: "slack" },
  { id: "key_3", name: "deploy" },
  { id: "key_4", name: "deploy" },
];

test("an actor's name leads back to the actor", () => {
  for (const [actor, name, filter = actor] of [
    ["key:key_1:ann@example.test", "ann@example.test via slack"],
    ["key:key_1", "slack"],
    ["key:key_3", "deploy (key_3)"],
    ["key:key_01abcdefghjkmnpqrstvwxyz01", "API key tvwxyz01", "key:tvwxyz01"],
    ["key:key_2:bo", "bo", "bo"],
    ["person:ann@example.test", "ann@example.test", "ann@example.test"],
    ["schedule:nightly", "schedule:nightly"],
  ]) {
    assert.deepEqual([format.actorName(actor, KEYS), format.findActor(name, KEYS)], [name, filter]);
  }
  assert.equal(format.authorName("key:key_2:bo"), "bo");
});

test("coloured text is readable, and other control characters are not", () => {
  const texts = ["\x1b[1;31mfailed\x1b[0m\x1b[K\n", "a\0b", "\0[0m", undefined];
  assert.deepEqual(texts.map(format.readableText), ["failed\n", undefined, undefined, undefined]);
});

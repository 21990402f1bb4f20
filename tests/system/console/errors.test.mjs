import assert from "node:assert/strict";
import test from "node:test";
import { describeError } from "../../../oah/api/console/static/lib/errors.js";

test("the API's errors name the fields as the screen does", () => {
  for (const [message, text] of [
    ["body.max_cost_usd: Input should be greater than 0", "Cost in US dollars should be greater than 0"],
    ["body.session.repository.url: expected a URL", "URL: expected a URL"],
    ["body.pool: too long", "Pool: too long"],
    ["on_busy=steer cannot be combined with command", "“Steer” cannot be combined with command"],
    ["the agent 'noop' does not support permissions=read_only", "The agent 'noop' does not support the permissions “Read only”"],
    ["secret 'max_tokens' not found", "Secret 'max_tokens' not found"],
  ]) {
    assert.equal(describeError({ message, status: 400 }).text, text);
  }
});

test("a hint says where its option belongs", () => {
  const hints = ["pass --repo NAME", "run `oah login --sso` again"].map((hint) => describeError({ message: "no", hint }).hint);
  assert.deepEqual(hints, ["On the command line, pass `--repo` NAME", "Run `oah login --sso` again"]);
});

test("a run's error loses OAH's codes and options, and keeps a program's words", () => {
  const changed = { code: "publish_changed", message: "nothing was pushed; `--any-diff` publishes it unread" };
  assert.deepEqual(describeError(changed), { text: "Nothing was pushed", hint: "Review the current diff, and publish again." });
  const lost = describeError({ message: "its worker w was lost (max_attempts_exhausted)" });
  assert.equal(lost.text, "Its worker w was lost (no recovery attempt is left)");
  assert.equal(describeError({ message: "400: max_tokens is too large" }).text, "400: max_tokens is too large");
});

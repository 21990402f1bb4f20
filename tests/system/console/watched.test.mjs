import assert from "node:assert/strict";
import test from "node:test";
import { isWatched, listCauses, listForgeLinks, untag } from "../../../oah/api/console/static/lib/watched.js";

const run = (record, input = "Subject") => ({ actor: "watch:shop:ann", input, metadata: { "oah.watch": record } });

test("a request shows its own lines of the prompt", () => {
  const request = { by: "ann", url: "https://git.test/c", kind: "line", place: "a.py:3", lines: [2, 4] };
  assert.deepEqual(listCauses(run({ requests: [request] }, "Rules\n> One\n> \n> > Two\nMore")), [
    { title: "ann commented on a.py:3", url: "https://git.test/c", text: "One\n\n> Two" },
  ]);
});

test("an older run, a check and a conflict each have a cause", () => {
  const titles = (record) => listCauses(run(record)).map(({ title }) => title);
  assert.deepEqual(titles({ requests: [{ by: "ann" }], checks: [{ name: "lint" }] }), ["ann asked", "The check lint failed"]);
  assert.deepEqual(titles({ requests: [], checks: [] }), ["Subject"]);
});

test("metadata cannot pose as a forge's comment or link to a script", () => {
  assert.equal(isWatched({ ...run({}), actor: "key:1" }), false);
  assert.equal(listCauses(run({ checks: [{ name: "x", url: "javascript:alert(1)" }, null] }))[0].url, undefined);
});

test("the issue is found from a run on its pull request", () => {
  const session = { labels: { "oah.issue": "5" }, checkout: { pull_request_url: "https://git.test/t/s/-/merge_requests/2" } };
  assert.deepEqual(listForgeLinks(session, [run({ url: session.checkout.pull_request_url })]), [
    { name: "Issue #5", url: "https://git.test/t/s/-/issues/5" },
    { name: "Pull request #2", url: "https://git.test/t/s/-/merge_requests/2" },
  ]);
  assert.deepEqual(listForgeLinks({ labels: {} }, [{ input: "" }]), []);
});

test("a reply names the lines that it answers", () => {
  const reviewed = run({ requests: [{ url: "https://git.test/p#c-114" }, { url: "https://git.test/p#c-14", place: "a.py:3" }] });
  const reply = '<reply-to comment="14">Done</reply-to>\n<line-comment path="b.py" line="2">Low</line-comment>';
  assert.equal(untag(reviewed, reply), "\n**On `a.py:3`:**\nDone\n\n\n**On `b.py:2`:**\nLow\n");
  assert.equal(untag({}, reply), reply);
  const ranged = '<line-comment line="2-3" path="b.py" severity="high">\nLow\n<suggestion>\nx = 1\n</suggestion>\n</line-comment>';
  assert.equal(untag(reviewed, ranged), "\n**On `b.py:2-3`:**\n(high) Low\n\n```\nx = 1\n```\n");
  assert.equal(untag(reviewed, '<fixed comment="7"/><no-findings/>'), "\nThe finding in comment 7 is fixed.\nNo new findings.");
});

import assert from "node:assert/strict";
import test from "node:test";
import { request } from "../../../oah/api/console/static/lib/api.js";

/** Send a request that the API refuses with each code in turn. Return its outcome and its pauses. */
async function send(context, codes) {
  const pauses = [];
  const refuse = (code) => new Response(JSON.stringify({ code }), { status: 429, headers: { "retry-after": "7" } });
  context.mock.method(globalThis, "fetch", async () => (codes.length ? refuse(codes.shift()) : new Response("{}")));
  context.mock.method(globalThis, "setTimeout", (resume, ms) => (pauses.push(ms), resume()));
  const options = { secret: "key", signal: new AbortController().signal };
  const outcome = await request("GET", "http://oah.test/v1/runs", options).then(
    (response) => response.status,
    (error) => error.code,
  );
  return [outcome, pauses];
}

const HELD = "too_many_held_requests";

test("a request over the allowance is repeated after Retry-After", async (context) => {
  assert.deepEqual(await send(context, [HELD, HELD]), [200, [7000, 7000]]);
});

test("it is repeated at most three times", async (context) => {
  assert.deepEqual(await send(context, Array(9).fill(HELD)), [HELD, [7000, 7000, 7000]]);
});

test("a quota is reported at once", async (context) => {
  assert.deepEqual(await send(context, ["rate_limited"]), ["rate_limited", []]);
});

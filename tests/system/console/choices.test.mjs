import assert from "node:assert/strict";
import test from "node:test";
import { listPlaces, matchesPattern, runnableAgents } from "../../../oah/api/console/static/lib/choices.js";

const names = (workers, ...rest) =>
  runnableAgents([{ name: "codex", workers: 0 }, { name: "shell", workers }], ...rest).map(({ name }) => name);

test("only served or installed agents are offered", () => {
  assert.deepEqual(names(1, [], "codex"), ["shell"]);
  assert.deepEqual(names(0, ["codex"]), ["codex"]);
});

test("a pool without workers still takes a session", () => {
  assert.deepEqual(names(0, [], "codex"), ["codex"]);
  assert.deepEqual(names(0, []), ["codex", "shell"]);
});

test("the default comes before the project, and the project before a repository", () => {
  const first = (defaults, project) => listPlaces({ defaults }, [{ name: "shop" }], project)[0];
  assert.deepEqual(first({ repository: { name: "web" } }, "/code"), ["", "web"]);
  assert.deepEqual(first({}, "/code"), ["/code", "/code"]);
  assert.deepEqual(first({}), ["shop", "shop"]);
});

test("a pattern selects repositories as a change does", () => {
  const patterns = ["svc-*", "svc-?.a", "svc-[0-9].*", "svc-[!0-9].a", "svc-1?a?", "svc", "svc-[9-0].a", "svc-["];
  assert.deepEqual(patterns.filter((pattern) => matchesPattern("svc-1.a", pattern)), patterns.slice(0, 3));
});

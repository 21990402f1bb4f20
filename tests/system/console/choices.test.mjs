import assert from "node:assert/strict";
import test from "node:test";
import { listPlaces, runnableAgents } from "../../../oah/api/console/static/lib/choices.js";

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

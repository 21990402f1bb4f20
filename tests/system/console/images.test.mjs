import assert from "node:assert/strict";
import test from "node:test";
import { findImageReferences, imageType, toSessionPaths } from "../../../oah/api/console/static/lib/images.js";

test("a reply's images are found in each form, and only inside the session", () => {
  for (const [text, expected] of [
    ["![home](shots/home.png)", ["shots/home.png"]],
    ["Saved to ./a.JPG.", ["a.JPG"]],
    ["See `/work/ses/b.webp` and [it](file:///work/ses/b.webp)", ["b.webp"]],
    ["![](my%20page.gif)", ["my page.gif"]],
    ["![](https://example.test/a.png) //example.test/a.png", []],
    ["/etc/a.png ../a.png a/../../b.png /work/session/a.png", []],
    ["logo.svg a.png.txt a.constructor", []],
  ]) {
    assert.deepEqual(toSessionPaths(findImageReferences(text), "/work/ses"), expected, text);
  }
});

test("a path with spaces is found in code", () => {
  assert.ok(findImageReferences("It is in `my shots/a b.png`.").includes("my shots/a b.png"));
});

test("only raster formats have a type", () => {
  assert.deepEqual(["a.jpeg", "a.svg", "png"].map(imageType), ["image/jpeg", undefined, undefined]);
});

import assert from "node:assert/strict";
import test from "node:test";
import { findImageReferences, imageType, locateImages } from "../../../oah/api/console/static/lib/images.js";

test("a reply's images are found in each form, and only inside the session", () => {
  for (const [text, expected] of [
    ["![home](shots/home.png)", ["shots/home.png"]],
    ["Saved to ./a.JPG.", ["a.JPG"]],
    ["See `/work/ses/b.webp` and [it](file:///work/ses/b.webp)", ["b.webp"]],
    ["![](my%20page.gif)", ["my page.gif"]],
    ["![](https://example.test/a.png) //example.test/a.png", []],
    ["/etc/a.png ../a.png a/../../b.png /work/session/a.png", []],
    ["**my shot.png**", ["my shot.png", "shot.png"]],
    ["![x](gr%C3%B6%C3%9Fe.png) 100%.png", ["größe.png", "100%.png"]],
    ["“q.png”, cjk.png。 _u_s.png_ and __b.png__.", ["q.png", "cjk.png", "u_s.png", "b.png"]],
    ["![](%2E%2E/a.png)", []],
    ["logo.svg a.png.txt a.constructor", []],
  ]) {
    assert.deepEqual(locateImages(findImageReferences(text), "/work/ses").inside, expected, text);
  }
});

test("a file outside the session is named, and a web address is not", () => {
  const references = findImageReferences("/tmp/a.png ~/b.png ../c.png https://example.test/d.png /work/ses/e.png");
  assert.deepEqual(locateImages(references, "/work/ses").outside, ["/tmp/a.png", "~/b.png", "../c.png"]);
});

test("a path with spaces is found in code", () => {
  assert.ok(findImageReferences("It is in `my shots/a b.png`.").includes("my shots/a b.png"));
});

test("only raster formats have a type", () => {
  assert.deepEqual(["a.jpeg", "a.svg", "png"].map(imageType), ["image/jpeg", undefined, undefined]);
});

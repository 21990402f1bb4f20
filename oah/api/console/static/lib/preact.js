// Preact with `html` templates. Interpolated strings always become text nodes, never markup.
import htm from "../vendor/htm/htm.module.js";
import { h } from "../vendor/preact/preact.mjs";

export { render } from "../vendor/preact/preact.mjs";
export * from "../vendor/preact/hooks.mjs";
export const html = htm.bind(h);

// Preact with `html` templates. Interpolated strings always become text nodes, never markup.
import htm from "../vendor/htm/htm.module.js";
import { h } from "../vendor/preact/preact.module.js";

export { render } from "../vendor/preact/preact.module.js";
export * from "../vendor/preact/hooks.module.js";
export const html = htm.bind(h);

// Highlight source code as elements, so that the code never reaches an HTML parser.
import hljs from "../vendor/highlight/highlight.min.js";
import { html } from "./preact.js";

const MAX_LENGTH = 100_000;
const decoder = document.createElement("textarea");

/** Decode character references such as `&amp;`. Only the references themselves are parsed. */
export const decodeEntities = (text) =>
  text.replace(/&#?\w+;/g, (reference) => Object.assign(decoder, { innerHTML: reference }).textContent);

/** Return the `{text, name}` tokens of each line. `language` is a name or a file extension. */
export function tokenizeLines(text, language) {
  if (!hljs.getLanguage(language) || text.length > MAX_LENGTH) return text.split("\n").map((text) => [{ text }]);
  const [lines, classes] = [[[]], []];
  for (const [part, name] of hljs
    .highlight(text, { language })
    .value.matchAll(/<span class="(.*?)">|<\/span>|\n|[^<\n]+/g)) {
    if (name) classes.push(name);
    else if (part === "</span>") classes.pop();
    else if (part === "\n") lines.push([]);
    else lines.at(-1).push({ text: decodeEntities(part), name: classes.at(-1) });
  }
  return lines;
}

export const renderTokens = (tokens) =>
  tokens.map(({ text, name, changed }) =>
    name || changed ? html`<${changed ? "mark" : "span"} class=${name}>${text}<//>` : text,
  );

// Render untrusted Markdown. Only marked's lexer is used, so no HTML string is ever parsed.
import { decodeEntities, renderTokens, tokenizeLines } from "../lib/highlight.js";
import { html, useMemo } from "../lib/preact.js";
import { lexer } from "../vendor/marked/marked.esm.js";
import { ActionButton, Code, ExternalLink } from "./basics.js";

const MAX_LENGTH = 100_000;

const renderAll = (tokens) => tokens.map((token) => (RENDERERS[token.type] ?? asText)(token));
const asText = (token) => html`<span class="text">${token.raw}</span>`;
const element = (tag) => (token) => html`<${tag}>${renderAll(token.tokens)}<//>`;

const cell = (tag) => (token) => html`<${tag} style=${{ textAlign: token.align }}>${renderAll(token.tokens)}<//>`;

function link(token) {
  const label = token.type === "link" ? renderAll(token.tokens) : token.text || token.href;
  if (!/^https?:\/\//i.test(token.href)) return html`<code title=${token.href}>${label}</code>`;
  return html`<${ExternalLink} to=${decodeEntities(token.href)}>${label}<//>`;
}

/** Highlighted code. Browsers offer the clipboard only over HTTPS and on localhost. */
export const Source = ({ text, language }) =>
  html`<div class="source">
    <${Code} text=${tokenizeLines(text, language).map((line) => [renderTokens(line), "\n"])} />
    ${navigator.clipboard && html`<${ActionButton} label="Copy" action=${() => navigator.clipboard.writeText(text)} />`}
  </div>`;

const RENDERERS = {
  blockquote: element("blockquote"),
  br: () => html`<br />`,
  checkbox: (token) => (token.checked ? "☑ " : "☐ "),
  code: (token) => html`<${Source} text=${token.text} language=${token.lang?.split(" ")[0]} />`,
  codespan: (token) => html`<code>${token.text}</code>`,
  def: () => null,
  del: element("del"),
  em: element("em"),
  escape: (token) => token.text,
  heading: (token) => element(`h${token.level ?? 3}`)(token),
  hr: () => html`<hr />`,
  image: link, // Loading an image would let a reply send data to another host.
  link,
  list: (token) => html`<${token.ordered ? "ol" : "ul"} start=${token.start}>${token.items.map(element("li"))}<//>`,
  paragraph: element("p"),
  space: () => null,
  strong: element("strong"),
  table: (token) => html`<div class="table card" tabindex="0">
    <table>
      <thead><tr>${token.header.map(cell("th"))}</tr></thead>
      <tbody>${token.rows.map((row) => html`<tr>${row.map(cell("td"))}</tr>`)}</tbody>
    </table>
  </div>`,
  text: (token) => (token.tokens ? renderAll(token.tokens) : decodeEntities(token.text)),
};

/** Number the headings from level 3 without gaps, whichever depths the reply uses. */
function levelHeadings(tokens) {
  let parents = [];
  return tokens.map((token) => {
    if (token.type !== "heading") return token;
    parents = [...parents.filter((depth) => depth < token.depth), token.depth];
    return { ...token, level: Math.min(parents.length + 2, 6) };
  });
}

function renderText(text) {
  try {
    if (text.length <= MAX_LENGTH) return renderAll(levelHeadings(lexer(text, { gfm: true, breaks: true })));
  } catch {
    // Deep nesting overflows the stack. Show such text as it is.
  }
  return html`<${Code} text=${text} />`;
}

export const Markdown = ({ text }) =>
  html`<div class="markdown stack">${useMemo(() => renderText(text), [text])}</div>`;

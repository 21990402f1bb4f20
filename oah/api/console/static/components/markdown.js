// Render untrusted Markdown. Only marked's lexer is used, so no HTML string is ever parsed.
import { html, useMemo } from "../lib/preact.js";
import { lexer } from "../vendor/marked/marked.esm.js";
import { Code } from "./basics.js";

const MAX_LENGTH = 100_000;

const renderAll = (tokens) => tokens.map((token) => (RENDERERS[token.type] ?? asText)(token));
const asText = (token) => html`<span class="text">${token.raw}</span>`;
const element = (tag) => (token) => html`<${tag}>${renderAll(token.tokens)}<//>`;

function link(token) {
  if (!/^https?:\/\//i.test(token.href)) return token.raw;
  const label = token.type === "link" ? renderAll(token.tokens) : token.text || token.href;
  return html`<a href=${token.href} title=${token.href} target="_blank" rel="noopener noreferrer">${label}</a>`;
}

const RENDERERS = {
  blockquote: element("blockquote"),
  br: () => html`<br />`,
  checkbox: (token) => (token.checked ? "☑ " : "☐ "),
  code: (token) => html`<${Code} text=${token.text} />`,
  codespan: (token) => html`<code>${token.text}</code>`,
  del: element("del"),
  em: element("em"),
  escape: (token) => token.text,
  heading: element("h3"),
  hr: () => html`<hr />`,
  image: link, // Loading an image would let a reply send data to another host.
  link,
  list: (token) => html`<${token.ordered ? "ol" : "ul"} start=${token.start}>${token.items.map(element("li"))}<//>`,
  paragraph: element("p"),
  space: () => null,
  strong: element("strong"),
  table: (token) => html`<div class="table card" tabindex="0">
    <table>
      <thead><tr>${token.header.map(element("th"))}</tr></thead>
      <tbody>${token.rows.map((row) => html`<tr>${row.map(element("td"))}</tr>`)}</tbody>
    </table>
  </div>`,
  text: (token) => (token.tokens ? renderAll(token.tokens) : token.text),
};

function renderText(text) {
  try {
    if (text.length <= MAX_LENGTH) return renderAll(lexer(text, { gfm: true, breaks: true }));
  } catch {
    // Deep nesting overflows the stack. Show such text as it is.
  }
  return html`<${Code} text=${text} />`;
}

export const Markdown = ({ text }) =>
  html`<div class="markdown stack">${useMemo(() => renderText(text), [text])}</div>`;

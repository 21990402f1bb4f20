"""Reduce Markdown from a forge to the text that a reader of the rendered page sees. Code stays as it is.

The source is parsed before anything is removed. Removing even an invisible character first could end a comment or
start a code block where the forge does not.
"""

import functools
import itertools
import re
from collections.abc import Collection
from dataclasses import dataclass

from markdown_it.rules_inline import StateInline
from markdown_it.tree import SyntaxTreeNode as Node
from mdit_py_plugins.footnote import footnote_plugin

from oah.core.parsing.markdown.characters import printable
from oah.core.parsing.markdown.raw_html import RawHtml
from oah.core.parsing.markdown.writer import MAX_NESTING, Parser, Writer, fence, span, write_address

MAX_CHARACTERS = 100_000
_BARE_ADDRESS = re.compile(r"https?://[^\s<>]*[^\s<>.,:;!?)*_'\"]")
_ADDRESS_AT_END = re.compile(r"(?:://|www\.)\S*+\Z", re.IGNORECASE)
_FORGE_BLOCK = re.compile(r"\n[ \t]*+(?::\s|(?=[|: \t]*+-)[-|: \t]++$)", re.MULTILINE)
"""A line that starts a definition list on Gitea, or that makes a table without a bar in its header on GitHub."""
_OPENING = re.compile(r"[<\[]")
_SURROGATE = re.compile("[\0\ud800-\udfff]")


@dataclass(frozen=True, slots=True, kw_only=True)
class Visible:
    """The visible part of a text.

    Attributes:
        paragraphs: The paragraphs of `text` that are outside quotes.
        prose: All text outside code.
        links: The addresses of its links and images.
        withheld: Whether hidden text was removed.
        lost_words: Whether words in angle brackets were removed, because the page takes them for a tag.
        is_cut: Whether visible text may be missing, because of the length or of unclosed or ambiguous markup.
    """

    text: str
    paragraphs: tuple[str, ...]
    prose: str
    links: tuple[str, ...]
    withheld: bool
    lost_words: bool
    is_cut: bool


@functools.lru_cache(maxsize=512)
def read_visible(markdown: str, literal_tags: frozenset[str] = frozenset()) -> Visible:
    """Remove HTML comments and tags, the descriptions of images, the titles of links, and unused definitions.

    The forge shows the `literal_tags` as text, so they stay.
    """
    source = _SURROGATE.sub("\u200b", markdown[:MAX_CHARACTERS])
    is_long = len(markdown) > MAX_CHARACTERS
    if is_long:  # The end of a tag or a link may be lost.
        head, gap, last = source.replace("\r\n", "\n").rpartition("\n\n")
        source = head + gap + _OPENING.split(last, maxsplit=1)[0]
    too_deep: set[str] = set()
    document = Node(_build_parser().parse(source, {"too_deep": too_deep}))
    writer = _VisibleWriter(source, too_deep, literal_tags)
    text = writer.write_blocks(document).strip("\n")
    prose = " ".join(writer.prose)
    return Visible(
        text=text,
        paragraphs=tuple(writer.paragraphs),
        prose=prose,
        links=tuple(dict.fromkeys((*writer.links, *writer.html.links, *_BARE_ADDRESS.findall(prose)))),
        withheld=writer.withheld or writer.html.withheld,
        lost_words=writer.html.lost_words,
        is_cut=is_long or writer.is_cut or writer.html.is_hiding,
    )


@functools.cache
def _build_parser() -> Parser:
    parser = Parser(html=True)
    parser.use(footnote_plugin, inline=False, move_to_end=False)
    parser.inline.ruler.before("html_inline", "comment", _parse_comment)
    parser.inline.ruler.before("link", "depth", _record_depth)
    parser.parse("a")  # The first use compiles the rules, which is not thread-safe.
    return parser


def _parse_comment(state: StateInline, silent: bool, /) -> bool:  # noqa: FBT001 - the library's signature
    """Parse an HTML comment. Unlike the forges, the library overlooks one that ends in three hyphens."""
    if not state.src.startswith("<!--", state.pos) or (end := state.src.find("-->", state.pos, state.posMax)) < 0:
        return False
    if not silent:
        state.push("html_inline", "", 0).content = state.src[state.pos : end + 3]
    state.pos = end + 3
    return True


def _record_depth(state: StateInline, silent: bool, /) -> bool:  # noqa: FBT001 - the library's signature
    """Record a paragraph with so many nested brackets that the library would take its images for text."""
    if state.src in state.env["too_deep"]:
        state.pos = state.posMax
        return True
    if state.level >= MAX_NESTING and ("![" in state.src or "](" in state.src):
        state.env["too_deep"].add(state.src)
    return False


def _is_quoted(node: Node) -> bool:
    return node.parent is not None and (node.parent.type == "blockquote" or _is_quoted(node.parent))


def _is_simple_paragraph(inline: Node) -> bool:
    """Return whether every forge finds a top-level paragraph with one tag. A second tag could keep the first open."""
    is_paragraph = inline.parent is not None and inline.parent.type == "paragraph" and inline.parent.level == 0
    return is_paragraph and inline.content.count("<") == 1 and not _is_ambiguous(inline)


def _is_ambiguous(inline: Node) -> bool:
    """Return whether a forge may find other code spans in a paragraph. On GitHub, an address can absorb a backtick."""
    return bool(_FORGE_BLOCK.search(inline.content)) or any(
        first.type == "text"
        and (second.type == "code_inline" or (second.type == "text_special" and second.content in "<![`\\"))
        and _ADDRESS_AT_END.search(first.content[-2000:])
        for first, second in itertools.pairwise(inline.children)
    )


class _VisibleWriter(Writer):
    def __init__(self, source: str, too_deep: Collection[str], literal_tags: frozenset[str]) -> None:
        self.html = RawHtml(source, literal_tags)
        self.paragraphs: list[str] = []
        self.prose: list[str] = []
        self.links: list[str] = []
        self.withheld = False
        self.is_cut = False
        self._definition_end: int | None = None
        self._lines = re.split(r"\r\n?|\n", source)
        self._too_deep = too_deep
        self._footnotes: dict[str, int] = {}

    def write_block(self, node: Node) -> str:
        self.withheld |= node.level >= MAX_NESTING - 2
        match node.type:
            case "code_block" | "html_block" if node.map and node.map[0] == self._definition_end:
                return self._drop_uncertain(self._clean(self.html.read(node.content)))  # GitHub sees a paragraph.
            case "html_block":
                text = self._clean(self.html.read(node.content)).strip("\n")
                if text.strip() and re.search(r"<pre\b", node.content, re.IGNORECASE):
                    return fence(text)
                text = text.strip()
                self.prose.append(text)
            case "footnote_reference" if node.meta["label"] in self._footnotes:
                number = self._footnotes[node.meta["label"]]
                return f"[^{number}]: {self.write_blocks(node)}".replace("\n", "\n    ")
            case "footnote_reference" | "definition":
                self.withheld |= node.meta.get("url") not in self.links
                self._definition_end = node.map[1] if node.map and node.type == "definition" else None
                return ""
            case _:
                text = super().write_block(node)
        if node.type in ("paragraph", "html_block"):
            self.paragraphs.append(self._drop_quoted(node, text))
        elif node.type == "heading" and node.markup in ("-", "="):  # A line of hyphens is often meant as a divider.
            self.paragraphs.append(self._drop_quoted(node, text.partition(" ")[2]))
        return text

    def _drop_quoted(self, node: Node, text: str) -> str:
        """Remove a paragraph's quoted lines, and keep those that have no quote marker in the source.

        Markdown parses an answer directly below a quote as a part of the quoted paragraph.
        """
        if not _is_quoted(node):
            return text
        start, end = node.map or (0, 0)
        unmarked = {each.strip() for each in self._lines[start:end]}
        return "\n".join(each for each in text.split("\n") if each in unmarked)

    def write_code(self, content: str, language: str) -> str:
        return "" if self.html.is_hiding else fence(self._clean(content), language)

    def write_inline(self, node: Node) -> str:
        if node.content in self._too_deep:
            self.is_cut = True
            return ""
        was_hiding = self.html.is_hiding
        text = self._clean("".join(map(self._write_piece, node.children))).strip()
        if self.html.is_hiding and not was_hiding and _is_simple_paragraph(node):
            self.is_cut = True
            self.html.end_paragraph()
        return self._drop_uncertain(text) if _is_ambiguous(node) else text

    def _drop_uncertain(self, text: str) -> str:
        """Cut a block at the first character that could start hidden text."""
        kept = _OPENING.split(text, maxsplit=1)[0]
        self.is_cut |= kept != text
        return kept

    def _write_piece(self, node: Node) -> str:
        if node.type == "html_inline":
            return self.html.read(node.content)
        if node.type in ("link", "image"):
            return self._write_link(node)
        return "" if self.html.is_hiding else self._write_text(node)

    def _write_text(self, node: Node) -> str:
        match node.type:
            case "code_inline":
                return span(self._clean(node.content).replace("\n", " "))
            case "softbreak" | "hardbreak":
                return "\n"
            case "footnote_ref":  # The page shows a number instead of the label.
                number = self._footnotes.setdefault(node.meta["label"], len(self._footnotes) + 1)
                return f"[^{number}]"
            case "text_special":
                return node.markup if self._clean(node.content) else ""
            case _:
                self.prose.append(node.content)
                return node.content

    def _write_link(self, node: Node) -> str:
        is_hidden = self.html.is_hiding
        is_image = node.type == "image"
        label = "" if is_image else "".join(map(self._write_piece, node.children))
        if is_hidden:
            return label
        address = write_address(node.attrs["src" if is_image else "href"])
        self.links.append(address)
        self.withheld |= "title" in node.attrs
        if is_image:
            return f"![]({address})"
        return f"<{label}>" if node.markup == "autolink" else f"[{label}]({address})"

    def _clean(self, text: str) -> str:
        cleaned = printable(text)
        self.withheld |= cleaned != text.removesuffix("\n")
        return cleaned

"""Keep an agent's text from notifying anybody, running quick actions, loading images or hiding what follows it.

Code stays as it is. The prose around it is escaped so that no forge can disagree about where the code begins.
"""

import functools
import re

from markdown_it.tree import SyntaxTreeNode as Node

from oah.core.parsing.markdown.characters import printable
from oah.core.parsing.markdown.writer import Parser, Writer, fence, hang, span, write_address

MAX_CHARACTERS = 30_000
_MAX_ESCAPED_CHARACTERS = 50_000
"""The maximum length of an escaped text. With OAH's additions, a comment stays below GitHub's limit of 65,536."""
CUT_NOTE = "\n\n(The rest is left out.)"

_MENTION = re.compile(r"(?<![A-Za-z0-9])@(?!\u200b)(?!\s)")
_QUICK_ACTION = r"/[A-Za-z_]+(?:\s|$)"
_QUICK_LINE = re.compile(rf"^([ \t]*)(?={_QUICK_ACTION})")
_MARKUP = re.compile(r"[<`$\\]|!(?=\[)|&(?=#|commat)|(?<=\])[(:]|(?<=\[)\[")
_BLOCK_START = re.compile(rf"^(?={_QUICK_ACTION}|~~~|>|:\s|[-|:][-|: \t]*$)", re.MULTILINE)
_ADDRESS = re.compile(r"://|www\.", re.IGNORECASE)


def defuse(markdown: str, limit: int = MAX_CHARACTERS, *, escaped_limit: int = _MAX_ESCAPED_CHARACTERS) -> str:
    """Escape Markdown so that it shows the same text, but triggers no mentions, quick actions or image loads.

    The input is cut after `limit` characters. It is shortened again while the escaped text exceeds `escaped_limit`.
    """
    document = Node(_build_parser().parse(printable(markdown[:limit])))
    text = _InertWriter().write_document(document)
    if len(text) > escaped_limit:
        return defuse(markdown, min(limit, len(markdown)) // 2, escaped_limit=escaped_limit)
    return text + (CUT_NOTE if len(markdown) > limit else "")


def defuse_title(title: str) -> str:
    """Break the mentions in plain text. All are broken, because GitLab's groups look like its users."""
    return _MENTION.sub("@\u200b", title)


def escape_quick_actions(markdown: str) -> str:
    """Keep each line from running a quick action, and change nothing else that the page shows."""
    lines = re.split(r"\r\n?|\n", markdown)
    code: set[int] = set()
    for token in _build_parser().parse(markdown):
        if token.type in ("fence", "code_block") and token.map:
            start, end = token.map
            code.update(range(start, end))
            lines[start:end] = _indent_quick_actions(lines[start:end], token.markup)
    return "\n".join(line if number in code else _QUICK_LINE.sub(r"\1\\", line) for number, line in enumerate(lines))


def _indent_quick_actions(block: list[str], marker: str) -> list[str]:
    """Indent a code block's lines that look like quick actions. The page removes as much as the fence is indented."""
    is_action = [re.match(_QUICK_ACTION, line) is not None for line in block]
    if block[0].startswith(" ") or not any(is_action):
        return [f" {line}" if indents else line for line, indents in zip(block, is_action, strict=True)]
    is_closed = block[-1].lstrip(" ").startswith(marker)
    return [*(f" {line}" for line in block[:-1]), block[-1] if is_closed else f" {block[-1]}"]


@functools.cache
def _build_parser() -> Parser:
    parser = Parser(html=False)
    parser.disable(["image", "entity"])
    parser.parse("a")  # The first use compiles the rules, which is not thread-safe.
    return parser


class _InertWriter(Writer):
    def write_document(self, document: Node) -> str:
        """Write the document, indenting each code block in which a line looks like a GitLab quick action.

        The rendered page does not show that indentation.
        """
        blocks = filter(None, map(self.write_block, document.children))
        return "\n\n".join(hang(" ", each) if re.search(f"\n{_QUICK_ACTION}", each) else each for each in blocks)

    def write_block(self, node: Node) -> str:
        if node.type == "definition":  # Without this, a footnote or a line such as `[x]: done` would be lost.
            return _escape(" ".join(f"[{node.meta['label']}]: {node.meta['url']} {node.meta['title']}".split()))
        return super().write_block(node)

    def write_code(self, content: str, language: str) -> str:
        return fence(content.removesuffix("\n"), language)

    def write_inline(self, node: Node) -> str:
        text = ""
        for child in node.children:
            piece = self._write_piece(child)
            if child.type == "link" and text.endswith("!") and not _follows_escape(child):
                text = text[:-1] + "\\!"
            if child.type in ("code_inline", "link") and _ADDRESS.search(_find_bare_word(text)):
                text += " "  # A forge would take the opening mark for a part of the address.
            text += piece
        return _BLOCK_START.sub(r"\\", text)

    def _write_piece(self, node: Node) -> str:
        match node.type:
            case "code_inline":
                return span(node.content)
            case "softbreak":
                return "\n"
            case "hardbreak":
                return "  \n"
            case "link":
                address = write_address(node.attrs["href"])
                return f"<{address}>" if node.markup == "autolink" else f"[{self.write_inline(node)}]({address})"
            case "text_special":
                return _escape(node.content) if node.content in "<`" else defuse_title(node.markup)
            case _:
                return _escape(node.content)


def _escape(prose: str) -> str:
    """Escape the markup in prose. A backslash would not protect a character that directly follows a bare address."""
    escaped = _MARKUP.sub(lambda found: {"<": "&lt;", "`": "&#96;"}.get(found[0], f"\\{found[0]}"), prose)
    return defuse_title(escaped)


def _follows_escape(node: Node) -> bool:
    return node.previous_sibling is not None and node.previous_sibling.type == "text_special"


def _find_bare_word(text: str) -> str:
    """Return the text after the last space or code span."""
    return text[max(map(text.rfind, " \n`")) + 1 :]

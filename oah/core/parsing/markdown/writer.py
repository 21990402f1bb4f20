"""Parse Markdown, and write its blocks again in a form on which all forges agree.

Code is always fenced, each line repeats the markers of its lists and quotes, and a code span stays on one line.
Emphasis is not parsed, so its markers pass through as text.
"""

import re
from abc import ABC, abstractmethod

from markdown_it import MarkdownIt
from markdown_it.tree import SyntaxTreeNode as Node

MAX_NESTING = 60
_LANGUAGE = re.compile(r"[\w+#.:-]{0,24}", re.ASCII)
_ALIGNMENTS = {"text-align:left": ":--", "text-align:center": ":-:", "text-align:right": "--:"}


class Parser(MarkdownIt):
    """A CommonMark parser with tables, which keeps escapes and entities as tokens of their own."""

    def __init__(self, *, html: bool) -> None:
        super().__init__("commonmark", {"html": html, "maxNesting": MAX_NESTING, "inline_definitions": True})
        self.enable("table")
        self.disable(["emphasis", "text_join"])

    def validateLink(self, url: str) -> bool:  # noqa: N802 - the library's name
        """Accept every scheme. A forge parses such a link too, and only then removes its address."""
        return True


class Writer(ABC):
    """Writes the blocks of one document. A subclass decides what becomes of their content."""

    def write_blocks(self, parent: Node) -> str:
        """Write the children of a document, a quote or a list item."""
        return ("\n" if _is_tight(parent) else "\n\n").join(filter(None, map(self.write_block, parent.children)))

    def write_block(self, node: Node) -> str:
        """Write one block. A link definition gives no text, because links are written with their addresses."""
        match node.type:
            case "paragraph":
                return self.write_inline(node.children[0])
            case "heading":
                title = self.write_inline(node.children[0]).replace("\n", " ")
                return f"{'#' * int(node.tag[1])} {title}"
            case "fence" | "code_block":
                language = next(iter(node.info.split()), "")
                return self.write_code(node.content, language if _LANGUAGE.fullmatch(language) else "")
            case "blockquote":
                return quote(self.write_blocks(node))
            case "bullet_list" | "ordered_list":
                separator = "\n" if any(map(_is_tight, node.children)) else "\n\n"
                return separator.join(map(self._write_item, node.children))
            case "table":
                return self._write_table(node)
            case _:
                return "___" if node.type == "hr" else ""

    @abstractmethod
    def write_inline(self, node: Node) -> str:
        """Write the content of a paragraph, a heading or a table cell."""

    @abstractmethod
    def write_code(self, content: str, language: str) -> str:
        """Write a code block."""

    def _write_item(self, item: Node) -> str:
        return hang(f"{item.info}{item.markup} ", self.write_blocks(item))

    def _write_table(self, table: Node) -> str:
        rows = [row.children for section in table.children for row in section.children]
        cells = [[self.write_inline(cell.children[0]).replace("|", "\\|") for cell in row] for row in rows]
        cells.insert(1, [_ALIGNMENTS.get(str(cell.attrs.get("style")), "---") for cell in rows[0]])
        return "\n".join(f"| {' | '.join(row)} |" for row in cells)


def fence(text: str, language: str = "") -> str:
    """Enclose text in a code block that it cannot end."""
    marks = "`" * max(3, _count_backticks(text) + 1)
    return f"{marks}{language}\n{text}\n{marks}"


def span(text: str) -> str:
    """Enclose one line in a code span that it cannot end."""
    marks = "`" * (_count_backticks(text) + 1)
    ends = text[:1] + text[-1:]
    padding = " " if "`" in ends or (ends == "  " and text.strip(" ")) else ""
    return f"{marks}{padding}{text}{padding}{marks}" if text else ""


def quote(text: str) -> str:
    """Enclose text in a block quote."""
    return "\n".join(f"> {line}" for line in text.split("\n"))


def hang(marker: str, text: str) -> str:
    """Put a marker before the first line, and indent the other lines by its width."""
    return marker + re.sub(r"\n(?=[^\n])", "\n" + " " * len(marker), text)


def write_address(address: object) -> str:
    """Write the target of a link, whose other special characters the parser has encoded."""
    return str(address).replace("(", "%28").replace(")", "%29")


def _count_backticks(text: str) -> int:
    return max(map(len, re.findall("`+", text)), default=0)


def _is_tight(parent: Node) -> bool:
    """Return whether a list item is a paragraph that only code and lists follow, without blank lines."""
    blocks = parent.children
    is_simple = all(each.type in ("fence", "bullet_list", "ordered_list") for each in blocks[1:])
    return bool(blocks) and blocks[0].hidden and is_simple

"""Filter the text that passes between a forge and an agent."""

from oah.core.parsing.markdown.characters import printable
from oah.core.parsing.markdown.incoming import read_visible
from oah.core.parsing.markdown.outgoing import CUT_NOTE, defuse, defuse_title, escape_quick_actions
from oah.core.parsing.markdown.writer import fence, quote, span

__all__ = [
    "CUT_NOTE",
    "defuse",
    "defuse_title",
    "escape_quick_actions",
    "fence",
    "one_line",
    "printable",
    "prose_lines",
    "quote",
    "read_visible",
    "span",
    "visible_text",
]


def one_line(text: str, limit: int = 200) -> str:
    """Return the start of a text as one printable line."""
    return " ".join(printable(text[: limit * 4]).split())[:limit]


def visible_text(markdown: str, literal_tags: frozenset[str] = frozenset()) -> str:
    """Return the text that a reader of the rendered page sees, and say so if a part is missing."""
    visible = read_visible(markdown, literal_tags)
    return visible.text + (CUT_NOTE if visible.is_cut else "")


def prose_lines(markdown: str, literal_tags: frozenset[str] = frozenset()) -> list[str]:
    """Return the visible lines outside code blocks and quotes."""
    return [*each.splitlines() for each in read_visible(markdown, literal_tags).paragraphs]

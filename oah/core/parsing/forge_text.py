"""Filter the Markdown that passes between a forge and an agent.

Neither direction relies on parsing Markdown as the forge does. Where the two could disagree about what is code, the
text is treated as prose, which gets the stricter filter.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Iterator

MAX_CHARACTERS = 30_000
"""Longer text is cut. With escapes and OAH's additions, a comment stays below GitHub's limit of 65,536."""
_BREAK = "\u200b"
_CUT_NOTE = "\n\n(The rest is left out.)"

_FENCE = re.compile(r"([ \t]*)(`{3,}(?=[^`]*$)|~{3,})[ \t]*(.*)")
_LANGUAGE = re.compile(r"[\w+#.-]{0,20}", re.ASCII)
_SPAN = re.compile(r"(?<![`\\])(`++)(?:[^`\n]++|(?!\1(?!`))`++)++\1(?!`)")
_COMMENT = re.compile(r"(<!--.*?(?:-->|\Z))", re.DOTALL)
_LINE_END = re.compile(r"\r\n?")
_MAY_HIDE = re.compile(r"`|<(?!!--)[A-Za-z/?!]|!\[|\]:|\]\((?![^\s()<\\]*+\))")
_INDENTED_FENCE = re.compile(r"^[ \t]+(?:```|~~~)", re.MULTILINE)
_OPENING = re.compile(r"[<\[]")
_TITLE = r"""(?:"(?:\\.|[^"\\])*+"|'(?:\\.|[^'\\])*+'|\((?:\\.|[^()\\])*+\))"""
_TAG_START = r"<(?![A-Za-z][\w+.-]*+[:@][^\s<>]*+>)/?[A-Za-z]"
_QUOTED = r"""(?:"[^"]*+"|'[^']*+')"""
_LINE_START = r"^[ \t>*+\d.)-]*+"
_ADDRESS = r"(?:https?://\S++|(<[^<>\n]*+>|\S++))"
_IN_PARAGRAPH = r"(?:(?!\n[ \t]*+\n).)"
_HIDDEN = tuple(
    re.compile(pattern, re.DOTALL | re.MULTILINE)
    for pattern in (
        rf"""(?=({_TAG_START}(?:{_QUOTED}|[^<>"'])*+>))""",
        rf"({_TAG_START}[^<>]*+>)",
        rf"""{_LINE_START}({_TAG_START}(?:{_QUOTED}|[^>"'])*+(?!>).*)""",
        r"(<\?.*?(?:\?>|\Z))",
        r"(<!\[CDATA\[.*?(?:\]\]>|\Z))",
        r"(<![A-Za-z][^>]*+>?)",
        rf"!\[([^\[\]\\`<]*+(?=\])|{_IN_PARAGRAPH}*(?=\])|{_IN_PARAGRAPH}*+)",
        rf"\]\((?=\s*+(?:<[^<>\n]*+>|(?:(?!\]\()\S)*+)(\s[\s>]*+{_TITLE}\s*+)\))",
        rf"{_LINE_START}(\[\^[^\[\]\s]++\]:[^\n]*+(?:\n[^\n]++|\n++[ \t][^\n]*+)*+)",
        rf"{_LINE_START}(\[(?:\\.|[^\[\]\\])++\]:[\s>]*+){_ADDRESS}(\s[\s>]*+{_TITLE})?[ \t]*+$",
    )
)
"""The groups match hidden text: tags, a tag that never ends, three other kinds of HTML, the description of an image,
the title of a link, a footnote, and a link definition without its web address."""
_INVISIBLE = re.compile("[\u034f\u115f\u1160\u180b-\u180f\u3164\ufe00-\ufe0f\uffa0\U000e0000-\U000e0fff]")
_TERMINAL_CODE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")

_MENTION = re.compile(r"(?<![A-Za-z0-9])@(?!\u200b)(?=\S)")
_QUICK_ACTION = re.compile(r"^(?=/[A-Za-z_]+(?:\s|$))")
_LINK_TARGET = re.compile(r"\]\([^()\s\\]*+(?:\)|.*)")
_SPAN_START = re.compile(r"\s[(*_\[\"']{0,7}\Z")
_PLAIN_SPAN = re.compile(r"`[\w@/.:=-]+`")
_MARKUP = re.compile(r"\\.|[<`]|!(?=\[)|&(?=#|commat)")


def printable(text: str) -> str:
    """Remove terminal codes, control characters and characters without a shape. Lines end in a line feed."""
    lines = _INVISIBLE.sub("", _TERMINAL_CODE.sub("", text)).splitlines()
    return "\n".join(
        line if line.isprintable() else "".join(c for c in line if c == "\t" or unicodedata.category(c)[0] != "C")
        for line in lines
    )


def one_line(text: str, limit: int = 200) -> str:
    """Return the start of a text as one printable line."""
    return " ".join(printable(text[: limit * 4]).split())[:limit]


def visible_text(markdown: str) -> str:
    """Remove the text that a reader of the rendered page does not see.

    That is HTML comments and tags, the descriptions of images, the titles of links, footnotes and link definitions.
    Code keeps all but its HTML comments, unless the text has a construct that makes it uncertain where the code begins.

    Every pattern is matched against the text that the forge has parsed. Removing anything first, even an invisible
    character, could end a comment or a tag earlier than the forge does.
    """
    source, is_cut = _LINE_END.sub("\n", markdown[:MAX_CHARACTERS]), len(markdown) > MAX_CHARACTERS
    if is_cut:  # The end of a tag or a link may be lost.
        head, gap, last = source.rpartition("\n\n")
        source = head + gap + _OPENING.split(last, maxsplit=1)[0]
    text = _remove(source, [_COMMENT])
    if _may_hide(source) or _may_hide(text):
        text = _remove(source, [_COMMENT, *_HIDDEN])
    return (printable("\n".join(line for line, _ in _split_lines(text))) + (_CUT_NOTE if is_cut else "")).strip()


def prose_lines(markdown: str) -> list[str]:
    """Return the visible lines outside fenced code."""
    return [line for line, is_code in _split_lines(visible_text(markdown)) if not is_code]


def defuse(markdown: str) -> str:
    """Keep an agent's text from notifying anybody, running quick actions, loading images or hiding what follows it.

    Every mention is broken, because GitLab's groups look like its users.
    """
    lines = _split_lines(_cut(markdown))
    return "\n".join(
        _QUICK_ACTION.sub(" ", line) if is_code else _defuse_line(line) for line, is_code in lines
    ).rstrip()


def defuse_title(title: str) -> str:
    """Break the mentions in a title, which is not Markdown."""
    return _MENTION.sub(f"@{_BREAK}", title)


def fence(text: str) -> str:
    """Enclose text in a code block that it cannot end."""
    marks = "`" * max([3, *(len(each) + 1 for each in re.findall("`+", text))])
    return f"{marks}\n{text}\n{marks}"


def _cut(text: str) -> str:
    return printable(text[:MAX_CHARACTERS]) + (_CUT_NOTE if len(text) > MAX_CHARACTERS else "")


def _may_hide(text: str) -> bool:
    prose = "\n".join(_SPAN.sub(_drop_span, line) for line, is_code in _split_lines(text) if not is_code)
    return bool(_MAY_HIDE.search(prose) or _INDENTED_FENCE.search(text))


def _remove(text: str, patterns: Iterable[re.Pattern[str]]) -> str:
    """Remove the text of every group of every match. Matches may overlap."""
    spans = (found.span(n + 1) for each in patterns for found in each.finditer(text) for n in range(each.groups))
    parts, position = [], 0
    for start, end in sorted(span for span in spans if span[0] >= 0):
        parts.append(text[position:start])
        position = max(position, end)
    return "".join([*parts, text[position:]])


def _split_lines(text: str) -> Iterator[tuple[str, bool]]:
    """Yield each line, and whether it is fenced code. Fences are closed and unindented, so all parsers agree."""
    opening, indent = "", ""
    for line in text.split("\n"):
        found = _FENCE.fullmatch(line)
        if not opening and found:
            indent, opening = found[1], found[2]
            yield opening + (found[3] if _LANGUAGE.fullmatch(found[3]) else ""), True
        elif opening and found and found[2].startswith(opening) and not found[3]:
            yield opening, True
            opening = indent = ""
        else:
            yield line.removeprefix(indent), bool(opening)
    if opening:
        yield opening, True


def _drop_span(span: re.Match[str]) -> str:
    return span[0] if "|" in span[0] else "code"  # A table's cell ends even inside a span.


def _defuse_line(line: str) -> str:
    """Keep the code spans, except where a table's cell, an address or a link's target could end inside one."""
    parts, start = [], 0
    targets = [each.span() for each in _LINK_TARGET.finditer(line)]
    for span in _SPAN.finditer(line):
        while targets and targets[0][1] <= span.start():
            del targets[0]
        before = line[max(span.start() - 8, 0) : span.start()]
        starts_word = _SPAN_START.search(f" {before}") or (start and line[start : span.start()] == "/")
        if "|" in span[0] or not starts_word or (targets and targets[0][0] < span.start()):
            continue
        parts.append(_escape(line[start : span.start()]))
        parts.append(span[0] if _PLAIN_SPAN.fullmatch(span[0]) else defuse_title(span[0]))
        start = span.end()
    return _QUICK_ACTION.sub(r"\\", "".join([*parts, _escape(line[start:])]))


def _escape(prose: str) -> str:
    return defuse_title(_MARKUP.sub(lambda found: found[0] if len(found[0]) > 1 else f"\\{found[0]}", prose))

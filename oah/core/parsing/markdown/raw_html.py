"""Find the visible text in the raw HTML of one Markdown document.

The patterns follow a browser's tokenizer. `html.parser` treats unfinished markup differently in each Python release.
"""

import html
import re

_SPACE = r"\t\n\f "
_ATTRIBUTE = re.compile(
    rf"""([^{_SPACE}/>][^{_SPACE}/>=]*+)(?:[{_SPACE}]*+=[{_SPACE}]*+("[^"]*+"?|'[^']*+'?|[^{_SPACE}>]*+))?"""
)
_MARKUP = re.compile(
    r"<!--(?:-?>|.*?-->)|<\?.*?\?>|<!\[CDATA\[.*?\]\]>|<(?:!(?!--|\[CDATA\[)|/(?![A-Za-z]))[^>]*+>"
    rf"|<(?P<end>/?)(?P<name>[A-Za-z][^{_SPACE}/>]*+)(?P<attributes>(?>(?:[{_SPACE}/]++|{_ATTRIBUTE.pattern})*))>"
    r"|(?P<unfinished><[A-Za-z/?!].*)",
    re.DOTALL,
)
_HIDING = (
    *("audio", "frameset", "iframe", "math", "noembed", "noframes", "noscript", "nostyle"),
    *("object", "rp", "script", "style", "svg", "title", "video"),
)
"""The elements whose content at least one forge does not show."""
_ENDS_WITH_PARAGRAPH = ("audio", "math", "rp", "svg", "video")
_TAG_START = re.compile(r"<(\?)|</?([A-Za-z]++)(?:[\t\n >]|/>)")
_SEPARATORS = {"br": "\n", "div": "\n", "li": "\n", "p": "\n", "tr": "\n", "td": " ", "th": " "}
_FORMATTING = (
    *("a", "b", "blockquote", "code", "details", "em", "h1", "h2", "h3", "h4", "hr", "i", "img", "kbd", "ol", "pre"),
    *("strong", "sub", "summary", "sup", "table", "tbody", "thead", "ul"),
)
_STRUCK = ("del", "s", "strike")
_WITHOUT_END = ("a", "col", "dd", "dt", "hr", "img", "source", "tbody", "thead", "wbr", *_SEPARATORS, *_STRUCK)
"""The elements that are used as HTML even without an end tag."""
_END_TAG = re.compile(rf"</([A-Za-z][^{_SPACE}\r/<>]*+)")
_LOST_WORDS = "<...>"
_ADDRESS_ATTRIBUTES = {"a": "href", "img": "src"}


class RawHtml:
    """Reads the pieces of HTML in their order. One piece can hide the Markdown that follows it.

    `literal_tags` names the tags that the forge shows as text. `?` stands for a processing instruction.

    Attributes:
        links: The addresses of the visible links and images.
        withheld: Whether anything but formatting was removed.
        lost_words: Whether `_LOST_WORDS` has replaced a tag that was probably meant as text, such as `<date>`.
    """

    def __init__(self, document: str, literal_tags: frozenset[str]) -> None:
        self.links: list[str] = []
        self.withheld = False
        self.lost_words = False
        self._closed = {each.lower() for each in _END_TAG.findall(document)}
        self._open: list[str] = []
        self._literal_tags = literal_tags

    @property
    def is_hiding(self) -> bool:
        """Whether the page hides the text at this point."""
        return bool(self._open)

    def read(self, source: str) -> str:
        """Return the visible text of the next piece."""
        parts = []
        position = 0
        for found in _MARKUP.finditer(source):
            parts.append(self._read_text(source[position : found.start()]))
            parts.append(self._read_markup(found))
            position = found.end()
        return "".join([*parts, self._read_text(source[position:])])

    def end_paragraph(self) -> None:
        """Close the element that a paragraph's only tag has opened, if a browser does so."""
        if self._open and self._open[-1] in _ENDS_WITH_PARAGRAPH:
            self._open.pop()

    def _read_text(self, text: str) -> str:
        return "" if self.is_hiding else html.unescape(re.sub(r"&#[0-9]{10,}", "", text))

    def _read_markup(self, found: re.Match[str]) -> str:
        start = _TAG_START.match(found[0])
        if start and (start[1] or start[2]).lower() in self._literal_tags:
            return self._read_literal(found[0])
        name = (found["name"] or "").lower()
        self.withheld |= name not in (*_FORMATTING, *_SEPARATORS, *_STRUCK)
        if found["unfinished"] or (name in _HIDING and not found["end"]):
            self._open.append(name)
        elif name and self._open[-1:] == [name]:
            self._open.pop()
        if self.is_hiding:
            return ""
        if name in _STRUCK:
            return "~~"
        if found["end"]:
            return ""
        if name and name not in self._closed and name not in _WITHOUT_END:
            return self._read_unclosed(name)
        return self._read_link(name, found["attributes"]) if name in _ADDRESS_ATTRIBUTES else _SEPARATORS.get(name, "")

    def _read_literal(self, tag: str) -> str:
        """Keep a tag as text. The forge escapes only its first bracket, so another one can start hidden text."""
        kept, bracket, _ = tag[1:].partition("<")
        text = self._read_text(f"&lt;{kept}")
        if bracket:
            self._open.append("")
        return text

    def _read_unclosed(self, name: str) -> str:
        """Return the text that stands for an unclosed tag, which was probably meant as text.

        Only a known formatting tag keeps its name, because any other name could carry a hidden message.
        """
        if name in _FORMATTING:
            return f"<{name}>"
        self.lost_words = True
        return _LOST_WORDS

    def _read_link(self, element: str, attributes: str) -> str:
        values = (value for name, value in _ATTRIBUTE.findall(attributes) if name == _ADDRESS_ATTRIBUTES[element])
        address = self._read_text(next(values, "").strip("\"'"))
        if not re.fullmatch(r"[!-~]+", address):
            return ""
        self.links.append(address)
        return f"![]({address})" if element == "img" else f"({address}) "

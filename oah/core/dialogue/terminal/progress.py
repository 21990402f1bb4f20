"""Distinguish progress in terminal output from animation such as spinners.

Appended text always counts as progress. Redrawn text (after a carriage return, backspace or cursor movement, or in
full-screen mode) counts only if it has not been seen recently. The comparison uses words and percentages, and ignores
decoration, counters and elapsed time.
"""

import re
from collections import OrderedDict
from collections.abc import Sequence

MAX_FINGERPRINTS = 512
"""Number of line fingerprints to keep. This must exceed the number of phrases that a spinner cycles through."""
_MAX_LINE_LENGTH = 400
"""Maximum characters compared per redrawn line."""

_TOKENS = re.compile(
    "(?P<plain>\r?\n)"
    "|(?P<back>[\r\x08])"
    "|\x1b\\[(?P<args>[0-?]*)[ -/]*(?P<final>[@-~])"
    "|(?P<other>\x1b[\\]PX^_][^\x07\x1b]*(?:\x07|\x1b\\\\)|\x1b[ -/]*[0-~]|\x1b)"
)
_UNFINISHED = re.compile("(?:\r|\x1b(?:\\[[0-?]*[ -/]*|[\\]PX^_][^\x07\x1b]*\x1b?|[ -/]*)?)\\Z")
_MAX_PENDING_CHARS = 4096
_WORDS = re.compile(r"[^\W\d_]+|\d+(?=\s*%)")


def fingerprint_line(line: str) -> str:
    """Reduce a line to its words and percentages. A purely decorative line gives an empty string."""
    return " ".join(_WORDS.findall(line[:_MAX_LINE_LENGTH]))


def _parse_rows(args: str) -> int:
    """Return the distance of a cursor movement. Only six digits count, because `int` rejects very long numbers."""
    return int(args[:6]) if args.isdigit() else 1


class ScreenProgress:
    """Detects progress on a full screen from scrolling, reply changes and words not seen recently."""

    def __init__(self) -> None:
        self._scrolled = 0
        self._reply = ""
        self._seen = _RecentFingerprints()

    def update(self, lines: Sequence[str], *, scrolled: int, reply: str) -> bool:
        """Return whether the screen or the reply shows progress since the previous update."""
        new = scrolled > self._scrolled or reply != self._reply
        self._scrolled, self._reply = scrolled, reply
        for line in lines:
            new = self._seen.add(fingerprint_line(line)) or new
        return new


class _RecentFingerprints:
    """A bounded LRU set of line fingerprints."""

    def __init__(self) -> None:
        self._seen: OrderedDict[str, None] = OrderedDict()

    def add(self, known: str) -> bool:
        """Record a fingerprint and return whether it is new. Empty fingerprints are ignored."""
        if not known:
            return False
        new = known not in self._seen
        self._seen[known] = None
        self._seen.move_to_end(known)
        if len(self._seen) > MAX_FINGERPRINTS:
            self._seen.popitem(last=False)
        return new


class StreamProgress:
    """Detects progress in the decoded output stream of one turn."""

    def __init__(self) -> None:
        self._pending = ""
        self._line = ""
        self._above = 0
        """Rows between the cursor and the lowest line. Text written above that line is a redraw."""
        self._drawing = False
        """Whether the current line is being overwritten."""
        self._screen = False
        """Whether the program is in full-screen mode, where all text counts as a redraw."""
        self._seen = _RecentFingerprints()

    def feed(self, text: str) -> bool:
        """Process the next chunk and return whether it shows progress."""
        text = self._pending + text
        unfinished = _UNFINISHED.search(text, max(0, len(text) - _MAX_PENDING_CHARS))
        cut = len(text) if unfinished is None else unfinished.start()
        if len(text) - cut > _MAX_PENDING_CHARS:
            cut = len(text)
        self._pending = text[cut:]
        new, at = False, 0
        for token in _TOKENS.finditer(text, 0, cut):
            new = self._write(text[at : token.start()]) or new
            new = self._handle_token(token) or new
            at = token.end()
        return self._write(text[at:cut]) or new

    def _write(self, text: str) -> bool:
        """Return whether the text is progress. Redrawn text is buffered until its line ends."""
        if self._is_redraw:
            self._line = (self._line + text)[:_MAX_LINE_LENGTH]
            return False
        return bool(text.strip())

    @property
    def _is_redraw(self) -> bool:
        return self._screen or self._drawing or self._above > 0

    def _handle_token(self, token: re.Match[str]) -> bool:
        if token["plain"] is not None:
            new = self._finish_line()
            self._drawing, self._above = False, max(0, self._above - 1)
            return new
        if token["back"] is not None:
            new = self._finish_line()
            self._drawing = True
            return new
        if token["final"] is not None:
            return self._handle_csi(token["args"], token["final"])
        return False

    def _handle_csi(self, args: str, final: str) -> bool:
        match final:
            case "A" | "F":
                new = self._finish_line()
                self._above += _parse_rows(args)
            case "H" | "f" | "d" | "r":
                new = self._finish_line()
                self._screen = True
            case "J" if args in ("2", "3"):  # clearing the screen starts a new page
                new = self._finish_line()
                self._screen, self._above = False, 0
            case "h" | "l" if args in ("?1049", "?1047", "?47"):
                new = self._finish_line()
                self._screen = final == "h"
            case "B" | "E":
                new = self._finish_line()
                self._above = max(0, self._above - _parse_rows(args))
            case "G" | "K" | "D" | "J" | "C" | "X" | "P":
                new = self._finish_line()
                self._drawing = self._drawing or final in "GD"
            case _:
                return False
        return new

    def _finish_line(self) -> bool:
        """Finish the redrawn line and return whether it is new."""
        line, self._line = self._line, ""
        return self._seen.add(fingerprint_line(line))

"""Convert terminal output to plain text of bounded size, keeping its head and tail.

This suits line-oriented programs such as shells and interpreters. Full-screen programs need the terminal emulator.
"""

import re

MAX_RESULT_BYTES = 1024 * 1024
"""Maximum UTF-8 bytes of output stored in a run's row."""

# Each alternative is linear: no nested repetition.
_ESCAPES = re.compile(
    "\x1b\\[[0-?]*[ -/]*[@-~]"  # CSI
    "|\x1b[\\]PX^_][^\x07\x1b]*(?:\x07|\x1b\\\\)"  # OSC, DCS, SOS, PM, APC up to BEL or ST
    "|\x1b[ -/]*[0-~]"  # two- and three-character sequences
    "|\x1b"
)
_CONTROLS = {code: None for code in (*range(32), 127) if chr(code) not in "\t\n\r\x1b"}
_UNFINISHED = re.compile("\x1b(?:\\[[0-?]*[ -/]*|[\\]PX^_][^\x07\x1b]*\x1b?|[ -/]*)?\\Z")
_MAX_PENDING_CHARS = 4096


def strip_escapes(text: str) -> str:
    """Remove escape sequences, control characters and overwritten text, and convert CRLF to LF."""
    if "\x08" in text:
        text = re.sub("[^\n]\x08", "", text)
    text = _strip_controls(text)
    if "\r" not in text:
        return text
    return "\n".join(_last_written(line) if "\r" in line else line for line in text.split("\n"))


def _strip_controls(text: str) -> str:
    if "\x1b" in text:
        text = _ESCAPES.sub("", text)
    if not text.isprintable():
        text = text.replace("\r\n", "\n").translate(_CONTROLS)
    return text


def _last_written(line: str) -> str:
    """Return the last non-empty segment of a line split at carriage returns."""
    parts = [part for part in line.split("\r") if part]
    return parts[-1] if parts else ""


def _find_unfinished(text: str) -> int:
    """Return where a trailing incomplete escape sequence or line ending starts, or the length of the text."""
    unfinished = _UNFINISHED.search(text, max(0, len(text) - _MAX_PENDING_CHARS))
    cut = len(text) if unfinished is None else unfinished.start()
    while cut > 0 and text[cut - 1] == "\r":
        cut -= 1
    return len(text) if len(text) - cut > _MAX_PENDING_CHARS else cut


class LineCleaner:
    """Applies `strip_escapes` to a stream. The last line is held back, because it may still be overwritten."""

    def __init__(self) -> None:
        self._pending = ""

    def feed(self, text: str) -> str:
        """Process a chunk and return the cleaned text that can no longer change."""
        self._pending += text
        end = len(self._pending) if len(self._pending) > MAX_RESULT_BYTES else self._pending.rfind("\n") + 1
        cut = _find_unfinished(self._pending[:end])
        ready, self._pending = self._pending[:cut], self._pending[cut:]
        return strip_escapes(ready)

    def finish(self) -> str:
        """Return the cleaned text that was held back."""
        rest, self._pending = self._pending, ""
        return strip_escapes(rest)


class StreamCleaner:
    """Cleans streamed output for progress events, buffering incomplete escape sequences and line endings."""

    def __init__(self) -> None:
        self._pending = ""

    def feed(self, text: str) -> str:
        """Process a chunk and return the text that is ready to display."""
        text = self._pending + text
        cut = _find_unfinished(text)
        self._pending = text[cut:]
        return _strip_controls(text[:cut]).replace("\r", "\n")


class BoundedOutput:
    """Collects output in bounded memory by keeping its head and tail.

    Text is cleaned only when it is read, so collecting a large amount of output is cheap.
    """

    def __init__(self, limit: int = MAX_RESULT_BYTES) -> None:
        self._limit = limit
        self._head: list[str] = []
        self._head_size = 0
        self._tail: list[str] = []
        self._tail_size = 0
        self.characters = 0

    def feed(self, text: str) -> None:
        """Append a chunk of output."""
        self.characters += len(text)
        room = self._limit - self._head_size
        if room > 0:
            self._head.append(text[:room])
            self._head_size += len(self._head[-1])
            text = text[room:]
        if text:
            self._tail.append(text)
            self._tail_size += len(text)
            if self._tail_size > 4 * self._limit:
                self._trim()

    def _trim(self) -> None:
        kept = "".join(self._tail)[-self._limit :]
        self._tail, self._tail_size = [kept], len(kept)

    @property
    def is_complete(self) -> bool:
        """Whether nothing was dropped so far."""
        return self.characters == self._head_size + self._tail_size

    def text(self) -> str:
        """Return the cleaned output within the byte limit, with a notice in place of any omitted text."""
        head, tail = "".join(self._head), "".join(self._tail)
        dropped = self.characters - len(head) - len(tail)
        if dropped == 0:
            return truncate_middle(strip_escapes(head + tail), limit=self._limit)
        return truncate_middle(strip_escapes(head), strip_escapes(tail), dropped=dropped, limit=self._limit)


def truncate_middle(head: str, tail: str = "", *, dropped: int = 0, limit: int = MAX_RESULT_BYTES) -> str:
    """Join head and tail into at most `limit` bytes, cutting out the middle at character boundaries."""
    first, last = head.encode(errors="replace"), tail.encode(errors="replace")
    if not dropped and len(first) + len(last) <= limit:
        return (first + last).decode()
    room = max(0, (limit - 80) // 2)
    combined = first + last
    front = first[:room] if dropped else combined[:room]
    back = (combined[max(len(combined) - room, len(front)) :]) if room else b""
    missing = len(combined) - len(front) - len(back) + dropped
    return front.decode(errors="ignore") + format_gap(missing) + back.decode(errors="ignore")


def format_gap(size: int) -> str:
    """Return the line that stands in for `size` omitted bytes."""
    return f"\n[... about {size} bytes left out ...]\n"

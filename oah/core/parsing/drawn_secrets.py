"""Follow a secret that a full-screen program draws a few characters at a time, as a model's reply streams in."""

import re
from collections.abc import Collection, Iterator

TOKEN = re.compile(rb"[\w+/=-]{24,}")
"""Text that is shaped like a generated credential."""

_CURSOR_MOVE = re.compile(rb"\x1b\[[0-9;]*[HGC]")
_ESCAPE_OR_TEXT = re.compile(rb"\x1b\[[0-?]*[ -/]*[@-~]?|([^\x00-\x20]+)")
_OPEN_ESCAPE = re.compile(rb"\x1b(\[[0-?]{0,64})?\Z")
_MAX_GAP_BYTES = 32 * 1024
"""Output between two pieces, such as frames of a spinner, after which a secret's start is forgotten."""


class DrawnSecrets:
    """Finds words that continue a secret whose start ended an earlier word.

    A piece counts once `min_bytes` of the secret have appeared, because shorter starts occur by chance.
    """

    def __init__(self, min_bytes: int) -> None:
        self._min_bytes = min_bytes
        self._offset = 0
        self._open_escape = b""
        self._started: dict[tuple[bytes, int], int] = {}
        """The stream offset at which each secret was last seen up to a given length."""

    def feed(self, data: bytes, values: Collection[bytes]) -> list[tuple[int, int]]:
        """Return the spans of the chunk that are pieces of the values."""
        self._offset += len(data)
        shift, data = len(self._open_escape), self._open_escape + data
        if not (self._started or b"\x1b" in data):
            return []
        self._open_escape = unfinished[0] if (unfinished := _OPEN_ESCAPE.search(data)) else b""
        draws, spans = _CURSOR_MOVE.search(data), []
        for word in _ESCAPE_OR_TEXT.finditer(data) if draws or self._started else ():
            if text := word[1]:
                spans += [(word.start() - shift, word.start() - shift + size) for size in self._continue(text)]
                if draws:
                    spans += [(word.end() - shift - size, word.end() - shift) for size in self._start(text, values)]
        self._started = {key: seen for key, seen in self._started.items() if self._offset - seen < _MAX_GAP_BYTES}
        return spans

    def _continue(self, text: bytes) -> Iterator[int]:
        # Earlier lengths are kept, because a letter elsewhere on the screen can match by chance.
        for value, length in list(self._started):
            piece = text[: len(value) - length]
            if value.startswith(piece, length):
                end = length + len(piece)
                if end < len(value):
                    self._started[value, end] = self._offset
                else:
                    self._started = {key: seen for key, seen in self._started.items() if key[0] != value}
                if end >= self._min_bytes:
                    yield len(piece)

    def _start(self, text: bytes, values: Collection[bytes]) -> Iterator[int]:
        for value in values:
            at = max(len(text) - len(value), -1)
            while (at := text.find(value[0], at + 1)) >= 0:
                if value.startswith(text[at:]):
                    self._started[value, len(text) - at] = self._offset
                    if len(text) - at >= self._min_bytes and TOKEN.fullmatch(value):  # A URL starts like any other.
                        yield len(text) - at

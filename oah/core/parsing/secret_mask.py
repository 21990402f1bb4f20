"""Find secret values and run keys in text, and replace each of their bytes with an asterisk.

The length never changes, so terminal layouts and stream offsets stay valid.

A value is found as it is, quoted, URL-encoded, JSON-escaped and base64-encoded. Programs wrap, colour and shorten long
tokens, so any `FRAGMENT_BYTES` consecutive bytes of a token or of a base64 form are masked on their own.

Programs also reformat files, so each line of a value is masked on its own. A line or fragment counts only if it holds
credential material, which `credential_map` identifies.
"""

import base64
import json
import re
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import accumulate
from typing import Any

from oah.core.parsing.credential_map import map_base64, map_credentials
from oah.core.parsing.drawn_secrets import TOKEN, DrawnSecrets
from oah.core.parsing.embedded_secrets import find_embedded_secrets

MIN_SECRET_BYTES = 8
"""Shorter values are not masked, because they also occur in ordinary output."""
FRAGMENT_BYTES = 16

_WORD_BYTES = 8
_MIN_HELD_BYTES = 4
"""A stream holds back the possible start of a secret only from this length on.

Holding back a shorter one would hide typed characters and prompts.
"""
_MIN_CREDENTIAL_BYTES = 4
"""The least credential material that a line or a fragment needs to be masked on its own.

With less, it would match other files of the same format by chance.
"""
_MAX_ENCODED_BYTES = 4096
_MAX_JSON_LEVELS = 3
"""A transcript has a tool's result as JSON inside a JSON string, and that tool may have printed JSON too."""
_ZEROS = re.compile(rb".?-?0+|.{0,4}(?:MDAw)+.{0,4}")
"""A run of zeros, also in base64. Each placeholder of the proxy ends with one, and so do many ordinary numbers."""
_LINE = re.compile(rb"\S(?:[^\r\n]*\S)?")
_FLAGGED = re.compile(rb"\x01+")
_COLOUR = re.compile(rb"(\x1b\[[0-9;:]*[mK])")
_DIGIT = re.compile(rb"\d")
_URL_RESERVED = re.compile(rb"[^\w.~-]")

_RUN_KEY_BYTES = 160
_RUN_KEYS = {
    b"oahr.": re.compile(rb"(oahr\.[\w-]{1,64}\.\d{1,10}\.)([0-9a-f]{1,64})"),
    # `oahr.run_` at each of the three base64 alignments.
    **{
        start: re.compile(rb"(%b)((?:\r?\n?[\w+/-]){1,124})" % rb"\r?\n?".join(re.findall(b".", start)))
        for start in (b"b2Foci5ydW5f", b"9haHIucnVuX", b"vYWhyLnJ1bl")
    },
}
_RUN_KEY_NEEDLES = {half for start in _RUN_KEYS for half in (start[:6], start[6:]) if half}
"""The strings whose presence suggests a run key: both halves of each form of its prefix.

A line break in base64 leaves one half intact.
"""
_TO_ASTERISKS = bytes(byte if byte in b"\r\n" else ord("*") for byte in range(256))


class SecretMask:
    """An immutable set of values to hide, with the credentials inside them. Run keys are always hidden."""

    def __init__(self, values: Iterable[str] = ()) -> None:
        self._values = frozenset(values)
        hidden = self._values.union(*map(find_embedded_secrets, self._values))
        self.plain = [data for data in map(_encode, hidden) if len(data) >= MIN_SECRET_BYTES]
        self.drawn: list[bytes] = []
        """The credentials to follow when a program draws them in pieces."""
        exact: set[bytes] = set()
        tokens: set[bytes] = set()
        for data in self.plain:
            flags = bytes(map_credentials(data))
            self.drawn += _leading_credentials(data, flags)
            exact.update(_text_forms(data.decode()), _credential_lines(data, flags))
            tokens.update(_token_parts(data, flags))
            for form, form_flags in _base64_forms(data[:_MAX_ENCODED_BYTES], flags[:_MAX_ENCODED_BYTES]):
                tokens.update(_credential_parts(form, form_flags))
                if len(data) <= _MAX_ENCODED_BYTES:
                    exact.add(form)
        forms = exact | tokens
        self._short = [form for form in forms if len(form) < FRAGMENT_BYTES]
        fragments = {*_windows(token, FRAGMENT_BYTES) for token in tokens}
        zeros = set(filter(_ZEROS.fullmatch, fragments))
        whole = (exact - tokens) | {token for token in tokens if any(each in token for each in zeros)}
        self._long = [form for form in whole if len(form) >= FRAGMENT_BYTES]
        self._fragments = fragments - zeros
        self._words = {
            _words(window)[0]
            for form in (*tokens, *(form[:FRAGMENT_BYTES] for form in self._long))
            for window in _windows(form, _WORD_BYTES)
        }
        self._starts = {form[:FRAGMENT_BYTES] if form in tokens else form for form in forms}
        self.needles = {form[:FRAGMENT_BYTES] for form in forms} | {
            token[at : at + _WORD_BYTES]
            for token in tokens
            for at in range(0, len(token) - _WORD_BYTES + 1, _WORD_BYTES)
        }
        """Data without any of these strings needs no masking."""
        self.needles |= _RUN_KEY_NEEDLES
        self._joined_starts = b"\0".join(self._starts)
        self.context_bytes = max([_RUN_KEY_BYTES, *map(len, self._starts)])
        """The number of earlier bytes that can decide whether a byte is masked."""

    def including(self, values: Iterable[str]) -> SecretMask:
        """Return a mask that also hides these values."""
        combined = self._values.union(values)
        return self if len(combined) == len(self._values) else SecretMask(combined)

    def found_in(self, data: bytes) -> bool:
        """Return whether the data contains one of the values. Run keys do not count: they expire with their attempt."""
        return any(self._find_values(data))

    def apply(self, data: bytes) -> bytes:
        """Mask complete data. Use `MaskedStream` for data that arrives in chunks."""
        spans = list(self._find_values(data)) if self._starts else []
        if self._starts and b"\x1b" in data:
            spans += self._find_coloured_values(data)
        unwrapped = data.translate(None, b"\r\n")
        for start, pattern in _RUN_KEYS.items():
            if start in unwrapped:
                spans += (key.span(2) for key in pattern.finditer(data))
        return _blank(data, spans)

    def text(self, text: str) -> str:
        """Mask complete text."""
        data = _encode(text)
        masked = self.apply(data)
        return text if masked is data else masked.decode(errors="replace")

    def data(self, value: Any) -> Any:
        """Mask every string in JSON data."""
        if isinstance(value, str):
            return self.text(value)
        if isinstance(value, Mapping):
            return {self.data(name): self.data(item) for name, item in value.items()}
        if isinstance(value, list | tuple):
            return [self.data(item) for item in value]
        return value

    def count_undecided(self, data: bytes) -> int:
        """Return the length of the longest end of the data that further bytes could turn into a secret."""
        tail = data[-_MIN_HELD_BYTES:]
        if len(tail) < _MIN_HELD_BYTES or tail not in self._joined_starts:
            return 0
        prefixes = (form[:end] for form in self._starts for _, end in _find_all(form[:-1], tail))
        return max((len(prefix) for prefix in prefixes if data.endswith(prefix)), default=0)

    def _find_coloured_values(self, data: bytes) -> Iterator[tuple[int, int]]:
        """Find values with colour codes inside, as `grep --color` prints them. The spans leave out the codes."""
        pieces = _COLOUR.split(data)
        texts = pieces[::2]
        if not (spans := list(self._find_values(b"".join(texts)))):
            return
        offsets = list(accumulate(map(len, pieces), initial=0))[::2]
        starts = list(accumulate(map(len, texts), initial=0))
        for begin, end in spans:
            for index in range(bisect_right(starts, begin) - 1, bisect_left(starts, end)):
                shift = offsets[index] - starts[index]
                yield max(begin, starts[index]) + shift, min(end, starts[index + 1]) + shift

    def _find_values(self, data: bytes) -> Iterator[tuple[int, int]]:
        for form in self._short:
            yield from _find_all(data, form)
        # Any 16 bytes include an aligned word, so one pass over the words rules out all longer forms at once.
        words = _words(data)
        if self._words.isdisjoint(words):
            return
        for form in self._long:
            yield from _find_all(data, form)
        for offset in (index * _WORD_BYTES for index, word in enumerate(words) if word in self._words):
            for begin in range(max(offset - _WORD_BYTES + 1, 0), offset + 1):
                if data[begin : begin + FRAGMENT_BYTES] in self._fragments:
                    escaped = data[begin - 1 : begin] == b"\\"  # Masking the n of \n would make JSON invalid.
                    yield begin + escaped, begin + FRAGMENT_BYTES


class MaskedStream:
    """Masks data that arrives in chunks. The possible start of a secret is held back until more data decides it.

    `prefilter` may speed this up. It must return true for all data that contains one of the mask's `needles`.
    """

    def __init__(self, mask: SecretMask, prefilter: Callable[[bytes], object] = bool) -> None:
        self.mask = mask
        self.prefilter = prefilter
        self._recent = b""
        self._held = 0
        self._drawn = DrawnSecrets(MIN_SECRET_BYTES)

    def feed(self, data: bytes, *, final: bool = False) -> bytes:
        """Return the next masked bytes. With `final`, nothing is held back."""
        mask, window = self.mask, self._recent + data
        start = len(self._recent) - self._held
        self._held = 0 if final else min(mask.count_undecided(window), len(window) - start)
        self._recent = window[-(mask.context_bytes + self._held) :]
        released = slice(start, len(window) - self._held)
        coloured = mask.plain and b"\x1b" in window
        suspect = self.prefilter(window) or (coloured and self.prefilter(_COLOUR.sub(b"", window)))
        masked = (mask.apply(window) if suspect else window)[released]
        return _blank(masked, self._drawn.feed(window[released], mask.drawn)) if mask.drawn else masked

    def feed_text(self, text: str, *, final: bool = False) -> str:
        """Return the next masked text."""
        return self.feed(_encode(text), final=final).decode(errors="replace")


def _blank(data: bytes, spans: list[tuple[int, int]]) -> bytes:
    if not spans:
        return data
    masked = bytearray(data)
    for begin, end in spans:
        masked[begin:end] = data[begin:end].translate(_TO_ASTERISKS)
    return bytes(masked)


def _encode(text: str) -> bytes:
    return text.encode(errors="replace")


def _text_forms(value: str) -> set[bytes]:
    """Return the plain, quoted, JSON and URL forms."""
    data = _encode(value)
    quoted = _URL_RESERVED.sub(lambda byte: b"%%%02X" % ord(byte[0]), data)
    texts = {value, value.replace("\n", "\r\n"), *_quoted_forms(value)}
    for _ in range(_MAX_JSON_LEVELS):
        texts |= {json.dumps(text, ensure_ascii=escaped)[1:-1] for text in texts for escaped in (True, False)}
    forms = set(map(_encode, texts))
    for url in (quoted, quoted.replace(b"%20", b"+"), quoted.replace(b"%2F", b"/")):
        script = re.sub(rb"%(2[1789A])", lambda code: bytes([int(code[1], 16)]), url)  # JavaScript keeps !'()*
        forms |= {url, script, re.sub(rb"%..", lambda code: code[0].lower(), url)}
    return {form for form in forms if len(form) >= MIN_SECRET_BYTES}


def _quoted_forms(value: str) -> Iterator[str]:
    """Yield the value as shells and Python print it."""
    yield re.sub(r'["$`\\]', r"\\\g<0>", value)  # export -p
    yield re.sub(r"""[] !"$&'()*,;<>?[\\^`{|}]""", r"\\\g<0>", value)  # printf %q
    yield value.replace("'", r"'\''")  # set -x
    yield value.replace("'", "'\"'\"'")  # dash and shlex
    yield repr(value)[1:-1]


def _base64_forms(data: bytes, flags: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the characters that depend only on the data, and their flags, for each alignment within a longer text."""
    for offset, first in enumerate((0, 2, 3)):
        part = slice(first, (offset + len(data)) * 4 // 3)
        form_flags = map_base64(bytes(offset) + flags)[part]
        for encode in (base64.b64encode, base64.urlsafe_b64encode):
            yield encode(bytes(offset) + data)[part], form_flags


def _leading_credentials(data: bytes, flags: bytes) -> list[bytes]:
    """Return the credentials in the first line."""
    spans = (found.span() for found in _FLAGGED.finditer(flags, 0, len(data.partition(b"\n")[0])))
    return [data[begin:end] for begin, end in spans if end - begin >= MIN_SECRET_BYTES]


def _credential_lines(data: bytes, flags: bytes) -> Iterator[bytes]:
    for line in _LINE.finditer(data):
        if len(line[0]) >= MIN_SECRET_BYTES and flags.count(1, *line.span()) >= _MIN_CREDENTIAL_BYTES:
            yield line[0]


def _token_parts(data: bytes, flags: bytes) -> Iterator[bytes]:
    for run in TOKEN.finditer(data):
        if _DIGIT.search(run[0]) and not run[0].startswith(b"/"):
            yield from _credential_parts(run[0], flags[run.start() : run.end()])


def _credential_parts(text: bytes, flags: bytes) -> Iterator[bytes]:
    """Yield the longest parts of the text in which every fragment holds enough credential material."""
    if 0 not in flags:
        yield text
        return
    size = min(FRAGMENT_BYTES, len(text))
    counted = bytes(window.count(1) >= _MIN_CREDENTIAL_BYTES for window in _windows(flags, size))
    for starts in _FLAGGED.finditer(counted):
        yield text[starts.start() : starts.end() - 1 + size]


def _windows(data: bytes, size: int) -> Iterator[bytes]:
    return (data[start : start + size] for start in range(len(data) - size + 1))


def _words(data: bytes) -> memoryview:
    return memoryview(data)[: len(data) - len(data) % _WORD_BYTES].cast("Q")


def _find_all(data: bytes, form: bytes) -> Iterator[tuple[int, int]]:
    start = -1
    while (start := data.find(form, start + 1)) >= 0:
        yield start, start + len(form)


RUN_KEY_MASK = SecretMask()
"""The mask of a session without secrets."""

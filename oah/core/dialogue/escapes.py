"""What a program writes to its terminal, cut into text to draw, modes it sets, and questions it asks.

A state machine that lets a whitelist through and drops everything else: escape sequences that no emulator here knows
are neither drawn as rubbish nor given to one that raises on them. State is kept over chunks, so it does not matter
where a read cuts; what is dropped (titles, images, payloads) is never buffered, so a flood costs no memory.

Sources of the grammar: ECMA-48 and ECMA-35; of the sequences in use: recordings of the programs themselves.
"""

from __future__ import annotations

import codecs
import re
from dataclasses import dataclass
from enum import Enum, StrEnum, auto

MAX_CSI_LENGTH = 256
"""Characters of a control sequence; a longer one is none."""

MAX_QUERY_LENGTH = 128
"""Characters kept of an OSC or DCS string: what is asked fits; anything longer says something and asks nothing."""

MAX_PARAMETER_VALUE = 9_999
"""Larger parameters mean this (as xterm's emulators have it)."""


class QueryKind(StrEnum):
    """Questions a program may ask its terminal."""

    STATUS = "status"
    CURSOR = "cursor"
    CURSOR_EXTENDED = "cursor_extended"
    DEVICE = "device"
    DEVICE_SECONDARY = "device_secondary"
    VERSION = "version"
    KEYBOARD = "keyboard"
    MODE = "mode"
    MODE_ANSI = "mode_ansi"
    COLOUR = "colour"
    PALETTE = "palette"
    SIZE_CELLS = "size_cells"
    SIZE_PIXELS = "size_pixels"
    SETTING = "setting"
    CAPABILITY = "capability"


@dataclass(frozen=True, slots=True)
class Query:
    """A question; `argument`: of what (the number of a mode or colour, the name of a capability)."""

    ask: QueryKind
    argument: str = ""


@dataclass(frozen=True, slots=True)
class ModeSet:
    """Private modes that are switched on or off, e.g. 2004 (bracketed paste), 1049 (the other screen)."""

    modes: tuple[int, ...]
    on: bool


TerminalToken = str | Query | ModeSet
"""Text with whitelisted sequences only, to be drawn; or something to know or answer at exactly this point."""


class _State(Enum):
    GROUND = auto()
    ESCAPE = auto()
    INTERMEDIATE = auto()
    CSI = auto()
    STRING = auto()
    STRING_ESCAPE = auto()


_PLAIN = re.compile(r"[^\x00-\x1f\x7f-\x9f]+")
_IN_STRING = re.compile(r"[^\x07\x18\x1a\x1b\x9c]+")
_ALLOWED_CONTROLS = frozenset("\x07\x08\t\n\x0b\x0c\r")
_ESCAPES = frozenset("DEMH78c")
_STRINGS = {"]": "]", "P": "P", "X": "X", "^": "^", "_": "_"}
_PARAMETERS = {
    **dict.fromkeys("@ABCDEFGLMPXadeg", 1),
    **dict.fromkeys("Hfr", 2),
    "J": 1,
    "K": 1,
}
"""Finals that are drawn and how many parameters they take at most."""

_ERASE = {"J": frozenset((0, 1, 2, 3)), "K": frozenset((0, 1, 2)), "g": frozenset((0, 3))}
"""Finals whose parameter is a choice."""

_ALTERNATE_SCREEN_MODES = frozenset((47, 1047, 1049))
_RENDERING_MODES = frozenset((5, 6, 7, 25))
"""Private modes that change what is drawn: reverse video, origin, wrapping, the cursor."""

_CSI_QUERIES = {
    "5n": Query(QueryKind.STATUS),
    "6n": Query(QueryKind.CURSOR),
    "?6n": Query(QueryKind.CURSOR_EXTENDED),
    "c": Query(QueryKind.DEVICE),
    "0c": Query(QueryKind.DEVICE),
    ">c": Query(QueryKind.DEVICE_SECONDARY),
    ">0c": Query(QueryKind.DEVICE_SECONDARY),
    ">q": Query(QueryKind.VERSION),
    ">0q": Query(QueryKind.VERSION),
    "?u": Query(QueryKind.KEYBOARD),
    "14t": Query(QueryKind.SIZE_PIXELS),
    "18t": Query(QueryKind.SIZE_CELLS),
}
_MODE_QUERY = re.compile(r"(\??)(\d{1,5})\$p\Z")
_COLOUR_QUERY = re.compile(r"(1[0-9]);\?\Z")
_PALETTE_QUERY = re.compile(r"4;(\d{1,3});\?\Z")


class EscapeFilter:
    """`feed` bytes as they were read; one per terminal."""

    def __init__(self) -> None:
        self._decode = codecs.getincrementaldecoder("utf-8")("replace")
        self._state = _State.GROUND
        self._buffer = ""
        self._kind = ""
        self._pieces: list[TerminalToken] = []
        self._text: list[str] = []

    def feed(self, data: bytes) -> list[TerminalToken]:
        """What these bytes add, in order. Never raises."""
        text = self._decode.decode(data)
        index = 0
        while index < len(text):
            index = self._step(text, index)
        self._flush()
        pieces, self._pieces = self._pieces, []
        return pieces

    def _step(self, text: str, at: int) -> int:
        """Take one character, or a run of them that mean the same; where the next begins."""
        run = None
        if self._state is _State.GROUND:
            run = _PLAIN.match(text, at)
            if run:
                self._text.append(run.group())
        elif self._state is _State.STRING:
            run = _IN_STRING.match(text, at)
            if run and len(self._buffer) <= MAX_QUERY_LENGTH:
                self._buffer += run.group()[: MAX_QUERY_LENGTH + 1 - len(self._buffer)]
        if run:
            return run.end()
        _STATE_HANDLERS[self._state](self, text[at])
        return at + 1

    # --- states ---

    def _ground(self, char: str) -> None:
        if char == "\x1b":
            self._state, self._buffer = _State.ESCAPE, ""
        elif char in _ALLOWED_CONTROLS:
            self._text.append(char)

    def _escape(self, char: str) -> None:
        if char == "[":
            self._state = _State.CSI
        elif char in _STRINGS:
            self._state, self._kind = _State.STRING, char
        elif "\x20" <= char <= "\x2f":
            self._state = _State.INTERMEDIATE
        elif char == "\x1b":
            self._buffer = ""
        else:
            self._state = _State.GROUND
            if char in _ESCAPES:
                self._text.append("\x1b" + char)
            elif char in _ALLOWED_CONTROLS:
                self._text.append(char)

    def _intermediate(self, char: str) -> None:
        """Character sets and the like: dropped whole."""
        if char == "\x1b":
            self._state, self._buffer = _State.ESCAPE, ""
        elif not "\x20" <= char <= "\x2f":
            self._state = _State.GROUND

    def _csi(self, char: str) -> None:
        if "\x20" <= char <= "\x3f":
            if len(self._buffer) < MAX_CSI_LENGTH:
                self._buffer += char
        elif "\x40" <= char <= "\x7e":
            self._state = _State.GROUND
            if len(self._buffer) < MAX_CSI_LENGTH:
                self._dispatch_csi(self._buffer, char)
        elif char == "\x1b":
            self._state, self._buffer = _State.ESCAPE, ""
        elif char in "\x18\x1a":
            self._state = _State.GROUND
        elif char in _ALLOWED_CONTROLS:
            self._text.append(char)

    def _string(self, char: str) -> None:
        if char == "\x1b":
            self._state = _State.STRING_ESCAPE
            return
        self._state = _State.GROUND
        if char in "\x07\x9c":
            self._finish_string()

    def _string_escape(self, char: str) -> None:
        """A string ends with ESC and a backslash; another ESC sequence ends it as well, unsaid."""
        if char == "\\":
            self._state = _State.GROUND
            self._finish_string()
        else:
            self._state, self._buffer = _State.ESCAPE, ""
            self._escape(char)

    # --- what was said ---

    def _finish_string(self) -> None:
        """An OSC or DCS string has ended: some ask."""
        body = self._buffer
        if len(body) > MAX_QUERY_LENGTH:
            return
        if self._kind == "]":
            if found := _COLOUR_QUERY.match(body):
                self._emit_query(Query(QueryKind.COLOUR, found.group(1)))
            elif found := _PALETTE_QUERY.match(body):
                self._emit_query(Query(QueryKind.PALETTE, found.group(1)))
        elif self._kind == "P":
            if body.startswith("$q"):
                self._emit_query(Query(QueryKind.SETTING, body[2:]))
            elif body.startswith("+q"):
                self._emit_query(Query(QueryKind.CAPABILITY, body[2:]))

    def _dispatch_csi(self, body: str, final: str) -> None:
        if (query := _CSI_QUERIES.get(body + final)) is not None:
            self._emit_query(query)
        elif found := _MODE_QUERY.match(body + final):
            self._emit_query(Query(QueryKind.MODE if found.group(1) else QueryKind.MODE_ANSI, found.group(2)))
        elif final in "hl":
            self._emit_mode(body, on=final == "h")
        elif final == "m":
            self._emit_sgr(body)
        elif final in _PARAMETERS and _is_numeric(body):
            self._emit_csi(body, final)

    def _emit_mode(self, body: str, *, on: bool) -> None:
        final = "h" if on else "l"
        if body.startswith("?") and _is_numeric(body[1:]):
            modes = tuple(_parse_parameters(body[1:]))
            drawn = [str(mode) for mode in modes if mode in _RENDERING_MODES]
            if drawn:
                self._text.append(f"\x1b[?{';'.join(drawn)}{final}")
            self._flush()
            self._pieces.append(ModeSet(modes, on))
        elif body == "4":
            self._text.append(f"\x1b[4{final}")

    def _emit_sgr(self, body: str) -> None:
        """Sub-parameters are rewritten to what every emulator knows; private forms are none of colour."""
        if body and not all(char.isascii() and (char.isdigit() or char in ";:") for char in body):
            return
        parts = [_normalize_sgr_parameter(part) for part in body.split(";")]
        self._text.append(f"\x1b[{';'.join(part for part in parts if part is not None)}m" if any(parts) else "\x1b[0m")

    def _emit_csi(self, body: str, final: str) -> None:
        numbers = _parse_parameters(body)[: _PARAMETERS[final]]
        choice = _ERASE.get(final)
        if choice is not None and (numbers[0] if numbers else 0) not in choice:
            return
        self._text.append(f"\x1b[{';'.join(map(str, numbers))}{final}")

    def _emit_query(self, query: Query) -> None:
        self._flush()
        self._pieces.append(query)

    def _flush(self) -> None:
        if self._text:
            self._pieces.append("".join(self._text))
            self._text.clear()


_STATE_HANDLERS = {
    _State.GROUND: EscapeFilter._ground,
    _State.ESCAPE: EscapeFilter._escape,
    _State.INTERMEDIATE: EscapeFilter._intermediate,
    _State.CSI: EscapeFilter._csi,
    _State.STRING: EscapeFilter._string,
    _State.STRING_ESCAPE: EscapeFilter._string_escape,
}


def toggles_alternate_screen(piece: ModeSet) -> bool:
    """Whether the program goes to its other screen, or comes back."""
    return any(mode in _ALTERNATE_SCREEN_MODES for mode in piece.modes)


def _is_numeric(body: str) -> bool:
    return all(char in "0123456789;" for char in body)


def _parse_parameters(body: str) -> list[int]:
    return [min(int(part[:6] or "0"), MAX_PARAMETER_VALUE) for part in body.split(";")] if body else []


def _normalize_sgr_parameter(part: str) -> str | None:
    """One parameter of SGR: `4:3` (curly) is `4`, `38:2::r:g:b` is `38;2;r;g;b`; None: nothing to say."""
    if ":" not in part:
        return part[:4] or "0"
    kind, *rest = part.split(":")
    values = [value[:4] for value in rest if value]
    if kind in ("38", "48") and values and values[0] == "2" and len(values) >= 4:
        return ";".join([kind, "2", *values[-3:]])
    if kind in ("38", "48") and values and values[0] == "5" and len(values) >= 2:
        return ";".join([kind, "5", values[1]])
    if kind == "4":
        return "24" if values[:1] == ["0"] else "4"
    return None

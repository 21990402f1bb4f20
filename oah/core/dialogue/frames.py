"""WebSocket frames for streaming a terminal from a worker, through the API, to viewers.

A binary frame consists of a type byte, an 8-byte big-endian offset and a payload. Type `S` is a snapshot that repaints
the screen; subsequent output starts at its offset. Type `O` is output whose first byte is at the offset. After painting
a snapshot, a viewer must ignore output before the snapshot's offset.

JSON frames have a `type` field. The server sends `size`, `bound`, `unbound`, `skipped`, `writer`, `granted`,
`taken_over`, `refused`, `waiting` and `end`. Viewers send `snapshot` (to request one) and `resize`.
"""

import json
import struct
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

SUBPROTOCOL = "oah.terminal.v1"
"""The WebSocket subprotocol name."""
BEARER = "bearer."
"""Prefix for passing an API key as a subprotocol, because browsers cannot set WebSocket headers."""

LONGEST_INPUT = 64 * 1024
"""Maximum bytes in one input frame from a viewer."""
LONGEST_FRAME = 8 * 1024 * 1024
PIECE = 64 * 1024
"""Maximum output bytes in one frame."""
MOST_ROWS = 500
MOST_COLUMNS = 1_000

_HEADER = struct.Struct(">cQ")
_SNAPSHOT, _OUTPUT = b"S", b"O"


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Bytes that repaint the whole screen."""

    offset: int
    paint: bytes


@dataclass(frozen=True, slots=True)
class Output:
    """A chunk of terminal output starting at `offset`."""

    offset: int
    data: bytes

    def after(self, offset: int) -> bytes:
        """Return the part of the chunk at or after the given stream offset."""
        return self.data[max(offset - self.offset, 0) :]


@dataclass(frozen=True, slots=True)
class Note:
    """A JSON control frame."""

    type: str
    data: Mapping[str, Any]


Frame = Snapshot | Output | Note


def encoded(frame: Frame) -> bytes | str:
    """Encode a binary frame as bytes, or a JSON frame as text."""
    match frame:
        case Snapshot():
            return _HEADER.pack(_SNAPSHOT, frame.offset) + frame.paint
        case Output():
            return _HEADER.pack(_OUTPUT, frame.offset) + frame.data
        case Note():
            return json.dumps({"type": frame.type, **frame.data})


def decoded(message: bytes | str) -> Frame | None:
    """Decode a WebSocket message, or return None if it is not a valid frame."""
    if isinstance(message, str):
        return _decode_note(message)
    if len(message) < _HEADER.size:
        return None
    kind, offset = _HEADER.unpack_from(message)
    rest = message[_HEADER.size :]
    if kind == _SNAPSHOT:
        return Snapshot(offset, rest)
    return Output(offset, rest) if kind == _OUTPUT else None


def _decode_note(text: str) -> Note | None:
    try:
        fields = json.loads(text)
    except ValueError, RecursionError:
        return None
    if not isinstance(fields, dict) or not isinstance(fields.get("type"), str):
        return None
    return Note(fields.pop("type"), fields)


def size_of(data: Mapping[str, Any]) -> tuple[int, int] | None:
    """Return the rows and columns of a `resize` frame, or None if they are missing or out of range."""
    rows, columns = data.get("rows"), data.get("cols")
    if not isinstance(rows, int) or not isinstance(columns, int):
        return None
    fits = 2 <= rows <= MOST_ROWS and 10 <= columns <= MOST_COLUMNS
    return (rows, columns) if fits else None

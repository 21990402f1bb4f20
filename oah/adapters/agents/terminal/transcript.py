"""Convert a terminal recording to plain text by replaying it through the screen emulator.

The text is the main screen's scrollback followed by the final screen. A program on the alternate screen contributes
only its last frame. Replay is CPU-bound, so only the end of a long recording is converted, and a notice
reports the omission.
"""

import json
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import groupby

lazy from oah.adapters.agents.terminal.emulator import ScreenEmulator  # the API rarely needs it
lazy from oah.core.dialogue.terminal.screen import Screen

MAX_REPLAY_BYTES = 2 * 1024 * 1024
"""Maximum amount of output to replay, taken from the end of the recording."""
_SCREEN_REPLAY_BYTES = 64 * 1024
_CHUNK_CHARACTERS = 4_096
"""Characters fed between captures. Must be less than the emulator's number of scrollback lines."""
_DEFAULT_SIZE = (40, 100)
_MAX_DIMENSION = 1_000


def render_transcript(recording: Iterable[bytes]) -> Iterator[bytes]:
    """Yield an asciicast recording as UTF-8 text. Invalid events are skipped, since a recording may be truncated."""
    events, model, left_out = _load(recording, limit=MAX_REPLAY_BYTES)
    if left_out:
        yield f"[{left_out} characters of output before this are left out; the recording has them]\n".encode()
    yield from _replay(events, model)


def render_last_screen(recording: Iterable[bytes]) -> Screen:
    """Return the screen with which a recording ends."""
    events, model, _ = _load(recording, limit=_SCREEN_REPLAY_BYTES)
    deque(_replay(events, model), maxlen=0)
    return model.capture()


def _load(recording: Iterable[bytes], *, limit: int) -> tuple[Iterator[tuple[str, str]], ScreenEmulator, int]:
    """Return the last events, an empty screen for them, and the number of earlier characters."""
    rows, columns = _DEFAULT_SIZE
    events: deque[tuple[str, str]] = deque()
    size = left_out = 0
    for number, line in enumerate(_split_lines(recording)):
        if number == 0:
            rows, columns = _parse_header(line)
            continue
        event = _parse_event(line)
        if event is None:
            continue
        events.append(event)
        size += len(event[1])
        while size > limit and len(events) > 1:
            kind, dropped = events.popleft()
            size -= len(dropped)
            left_out += len(dropped) if kind == "o" else 0
            if kind == "r":
                rows, columns = _parse_resize(dropped) or (rows, columns)
    return _merge_output(events), ScreenEmulator(rows=rows, columns=columns), left_out


def _merge_output(events: Iterable[tuple[str, str]]) -> Iterator[tuple[str, str]]:
    """Join consecutive output events. They are often a single line, and each would cost a capture of the screen."""
    for kind, group in groupby(events, key=lambda event: event[0]):
        texts = [text for _, text in group]
        yield from ((kind, text) for text in (["".join(texts)] if kind == "o" else texts))


def _replay(events: Iterable[tuple[str, str]], model: ScreenEmulator) -> Iterator[bytes]:
    seen = 0
    for kind, text in events:
        if kind == "r":
            if (size := _parse_resize(text)) is not None:
                model.resize(rows=size[0], columns=size[1])
            continue
        for begin in range(0, len(text), _CHUNK_CHARACTERS):
            model.feed(text[begin : begin + _CHUNK_CHARACTERS].encode("utf-8", "replace"))
            screen = model.capture()
            fresh = screen.above[len(screen.above) - min(screen.scrolled - seen, len(screen.above)) :]
            seen = screen.scrolled
            if fresh:
                yield ("\n".join(fresh) + "\n").encode()
    yield (model.capture().text + "\n").encode()


def _split_lines(chunks: Iterable[bytes]) -> Iterator[bytes]:
    rest = b""
    for chunk in chunks:
        *whole, rest = (rest + chunk).split(b"\n")
        yield from whole
    if rest:
        yield rest


def _parse_header(line: bytes) -> tuple[int, int]:
    try:
        header = json.loads(line)
        return _validate_size(int(header["height"]), int(header["width"])) or _DEFAULT_SIZE
    except ValueError, KeyError, TypeError:
        return _DEFAULT_SIZE


def _parse_event(line: bytes) -> tuple[str, str] | None:
    try:
        _, kind, text = json.loads(line)
    except ValueError, TypeError:
        return None
    return (kind, text) if kind in ("o", "r") and isinstance(text, str) else None


def _parse_resize(text: str) -> tuple[int, int] | None:
    columns, _, rows = text.partition("x")
    return _validate_size(int(rows), int(columns)) if rows.isdigit() and columns.isdigit() else None


def _validate_size(rows: int, columns: int) -> tuple[int, int] | None:
    return (rows, columns) if 1 <= rows <= _MAX_DIMENSION and 1 <= columns <= _MAX_DIMENSION else None

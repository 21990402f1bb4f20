"""In-band markers that a program prints at the start and end of a turn.

A marker is an OSC sequence that terminals ignore:

`ESC ] 7337 ; <nonce> ; <turn> ; <word> [; <hex>] BEL`

The word is `begin` or the turn's decimal exit status. Each agent gets a new nonce, and the program itself generates the
escape character. Echoed input and output from other sessions therefore cannot be mistaken for a marker.
"""

import re
from dataclasses import dataclass

_SAFE = re.compile(r"[A-Za-z0-9_.-]+\Z")


@dataclass(frozen=True, slots=True)
class EndMarker:
    """The exit status and message reported at the end of a turn."""

    status: int
    message: str


def begin_pattern(nonce: str, turn: int) -> str:
    """Return a pattern for a turn's start marker, valid in both RE2 and `re`."""
    return f"\\x1b\\]7337;{_escape_nonce(nonce)};{turn};begin\\x07"


def end_pattern(nonce: str, turn: int) -> str:
    """Return a pattern for a turn's end marker. Group 1 is the status and group 2 the hex-encoded message."""
    return f"\\x1b\\]7337;{_escape_nonce(nonce)};{turn};([0-9]{{1,3}})(?:;([0-9a-f]*))?\\x07"


def prompt_pattern(nonce: str) -> str:
    """Return a pattern for any end marker, which shows that the program has not yet read its next input."""
    return f"\\x1b\\]7337;{_escape_nonce(nonce)};[0-9]+;[0-9]{{1,3}}(?:;[0-9a-f]*)?\\x07"


def parse_end_marker(status: str, message: str | None) -> EndMarker:
    """Decode the groups captured by `end_pattern`."""
    try:
        text = bytes.fromhex(message or "").decode(errors="replace")
    except ValueError:
        text = ""
    return EndMarker(int(status), text)


def _escape_nonce(nonce: str) -> str:
    if not _SAFE.match(nonce):
        raise ValueError(f"not a nonce: {nonce!r}")
    return re.escape(nonce)


def render_turn_command(template: str, *, nonce: str, turn: int, status: int, run_id: str, attempt: int) -> str:
    """Render the line that starts a turn. All values are numbers or plain names, so they need no quoting."""
    run = run_id if _SAFE.match(run_id) else re.sub(r"[^A-Za-z0-9_.-]", "_", run_id) or "_"
    values = {"nonce": nonce, "turn": str(turn), "status": str(status), "run": run, "attempt": str(attempt)}
    line = template
    for name, value in values.items():
        line = line.replace("{" + name + "}", value)
    return line


def find_input_error(text: str, *, limit: int) -> tuple[str, str] | None:
    """Return an error code and message if the text is not valid terminal input, otherwise None."""
    position = text.find("\0")
    if position >= 0:
        return "input_rejected", f"the input has a NUL character at position {position}"
    try:
        size = len(text.encode())
    except UnicodeEncodeError as error:
        return "input_rejected", f"the input has a lone surrogate at position {error.start}"
    if size > limit:
        return "input_too_large", f"the input has {size} bytes, more than {limit}"
    return None

"""Track partially typed input in line-oriented programs.

These programs have no input box to inspect, so the draft's length is estimated from keystrokes.
"""

import re

_LINE_RESET_KEYS = b"\r\n\x03\x04\x15"
"""Keys that leave the line empty: Return, newline, ^C, ^D and ^U."""
_BACKSPACE_KEYS = b"\x08\x7f"
_SUBMIT_KEYS = re.compile(rb"[\r\n\x03]")


def submits_line(keys: bytes) -> bool:
    """Return whether the keys submit or interrupt the current line.

    The program prompts again once it has handled the line, and may discard input sent before that prompt.
    """
    return _SUBMIT_KEYS.search(keys) is not None


def estimate_draft_length(draft: int, data: bytes) -> int:
    """Estimate the draft's length after typing `data`, given its previous length `draft`.

    Every byte other than a backspace or line reset counts as a character, including history keys.
    """
    for byte in data:
        if byte in _LINE_RESET_KEYS:
            draft = 0
        elif byte in _BACKSPACE_KEYS:
            draft = max(draft - 1, 0)
        else:
            draft += 1
    return draft

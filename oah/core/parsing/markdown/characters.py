"""Remove invisible characters from the text of a forge's issues, comments and CI logs.

These are the characters that a reader of the forge's web page does not see.
"""

import re
import unicodedata

_TERMINAL_CODE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")
_SHAPELESS = re.compile("[\u034f\u115f\u1160\u180b-\u180f\u2065\u3164\ufe00-\ufe0f\uffa0\U000e0000-\U000e0fff]")
_UNUSUAL = re.compile("([^\t -~])(\ufe0f?[\u200c\u200d]?)")
"""A character outside printable ASCII, with the selector and the joiner that shape an emoji or a letter."""


def printable(text: str) -> str:
    """Remove terminal codes, control characters and characters without a shape. Lines end in a line feed."""
    return "\n".join(_UNUSUAL.sub(_keep_visible, line) for line in split_plain_lines(text))


def split_plain_lines(text: str) -> list[str]:
    """Return the lines without their terminal codes. This is much faster than `printable` for a large log."""
    return _TERMINAL_CODE.sub("", text).splitlines()


def _keep_visible(found: re.Match[str]) -> str:
    is_hidden = _SHAPELESS.match(found[1]) or unicodedata.category(found[1]) in ("Cc", "Cf", "Cs")
    return "" if is_hidden else found[0]

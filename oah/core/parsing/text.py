"""Decode text files as editors and shells on any platform save them, and remove or reveal control characters."""

from __future__ import annotations

import codecs
import re

from oah.errors import InvalidRequest

# UTF-32 comes first because its little-endian mark starts with that of UTF-16.
_BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
_LINE_BREAK = re.compile(r"\r\n|[\r\v\f\x85\u2028\u2029]")
_UNDECODED_BYTE = re.compile(r"[\ud800-\udfff]")
_UNUSUAL = re.compile(r"[^\t\n -~]")
_CONTROL = re.compile(
    r"[\x00-\x08\x0b-\x1f\x7f-\x9f"  # A terminal interprets these.
    r"\u202a-\u202e\u2066-\u2069"  # These reorder the text that follows.
    r"\u200b\u2060-\u2064\ufeff\U000e0000-\U000e007f]"  # These are invisible and can hide a message.
)


def remove_controls(text: str) -> str:
    """Return text with LF line endings and without control characters.

    Unlike a filter on `str.isprintable`, this keeps non-breaking spaces, joiners and characters newer than Python.
    """
    text = _LINE_BREAK.sub("\n", text)
    text = _UNDECODED_BYTE.sub("\ufffd", text)
    return _CONTROL.sub("", text)


def reveal_controls(text: str) -> str:
    """Write each character that a reader would not see as an escape sequence, apart from line feeds and tabs."""
    return _UNUSUAL.sub(lambda found: found[0] if found[0].isprintable() else ascii(found[0])[1:-1], text)


def decode_text(data: bytes, *, source: str) -> str:
    """Decode UTF-8, UTF-16 or UTF-32 to text with LF line endings and no byte order mark.

    A lone CR counts as a line ending only in a file without LF. Legacy code pages are rejected, not guessed.

    Args:
        data: The contents of a file.
        source: The file's name, for error messages.

    Raises:
        InvalidRequest: If the data is not valid text. The message never includes the contents.
    """
    encoding = _detect_encoding(data)
    try:
        text = data.decode(encoding).lstrip("\ufeff")
    except UnicodeDecodeError as error:
        line = data[: error.start].decode(encoding, "replace").count("\n") + 1
        raise InvalidRequest(
            f"{source} is not {encoding.upper()} text (line {line}, byte {error.start})", hint="save it as UTF-8"
        ) from None
    return text.replace("\r\n", "\n") if "\n" in text else text.replace("\r", "\n")


def _detect_encoding(data: bytes) -> str:
    for mark, encoding in _BYTE_ORDER_MARKS:
        if data.startswith(mark):
            return encoding
    # Without a mark, UTF-16 is recognized by the zero byte in each ASCII character.
    if len(data) % 2 == 0 and b"\0" in data:
        for offset, encoding in ((1, "utf-16-le"), (0, "utf-16-be")):
            if data[offset::2].count(0) > len(data) / 4:
                return encoding
    return "utf-8"

"""Decode text files as editors and shells on any platform save them."""

from __future__ import annotations

import codecs

from oah.errors import InvalidRequest

# UTF-32 comes first because its little-endian mark starts with that of UTF-16.
_BYTE_ORDER_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)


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

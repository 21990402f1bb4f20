"""Decode text files as editors and shells on any platform save them, and remove or reveal control characters."""

import re

import webencodings

from oah.errors import InvalidRequest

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
    """Decode UTF-8, or UTF-16 with a byte order mark, to text with LF line endings.

    A lone CR counts as a line ending only in a file without LF. Other encodings are rejected, not guessed.

    Args:
        data: The contents of a file.
        source: The file's name, for error messages.

    Raises:
        InvalidRequest: If the data is not valid text. The message never includes the contents.
    """
    try:
        text: str = webencodings.decode(data, "utf-8", errors="strict")[0].lstrip("\ufeff")
    except UnicodeDecodeError as error:
        raise _refuse_encoding(source, lines_before=error.object.count(b"\n", 0, error.start)) from None
    if "\0" in text:  # UTF-32, and UTF-16 without its mark, can decode without an error.
        raise _refuse_encoding(source, lines_before=text.count("\n", 0, text.index("\0")))
    return text.replace("\r\n", "\n") if "\n" in text else text.replace("\r", "\n")


def decode_lossily(data: bytes) -> str:
    """Decode an agent program's file, whose invalid bytes that program also replaces."""
    text: str = webencodings.decode(data, "utf-8", errors="replace")[0]
    return text.replace("\0", "")


def _refuse_encoding(source: str, *, lines_before: int) -> InvalidRequest:
    return InvalidRequest(f"{source}, line {lines_before + 1}: the text is not valid UTF-8", hint="save it as UTF-8")

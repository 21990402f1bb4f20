"""Read and write TOML files that people edit. An error names the file, the line and the remedy."""

from __future__ import annotations

import bisect
import codecs
import contextlib
import json
import re
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from oah.errors import InvalidRequest

KeyPath = Sequence[str | int]

_ENCODINGS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
)
_POSITION = re.compile(r" \(at (?:line (\d+), column \d+|end of document)\)")
_REMEDIES = (
    (r"[\u201c\u201d\u2018\u2019]", "replace the typographic quotes with straight ones"),
    (r"[\u00a0\u200b\u202f\ufeff]", "replace the invisible characters with ordinary spaces"),
    (r"^(<{7}|={7}|>{7})", "resolve the merge conflict"),
    (r"^\s*[\w-]+:(\s|$)", 'this is TOML and not YAML, so write name = "value"'),
    (r'"[^"]*\\', "put a text that has backslashes in single quotes"),
    (r"=\s*[^\s\"'\[{]", "put the text in double quotes"),
)
_DEFAULT_REMEDY = 'write each entry once, as name = "value", and close all quotes and brackets'
_BARE_KEY = re.compile(r"[A-Za-z0-9_-]+")


@dataclass(frozen=True, slots=True)
class TomlFile:
    """A parsed file. `name` is the one that messages show."""

    name: str
    text: str
    data: dict[str, Any]

    def find_line(self, path: KeyPath) -> int:
        """Return the line that sets a key, or else its nearest table. The parser does not report positions."""
        lines = self.text.split("\n")
        while path and not _has_key(self.data, path):
            path = path[:-1]
        keys = path[: next((number for number, part in enumerate(path) if isinstance(part, int)), len(path))]

        def is_set_by(last: int) -> bool:
            for end in range(last + 1, len(lines) + 1):  # A value may continue on further lines.
                with contextlib.suppress(tomllib.TOMLDecodeError):
                    return _has_key(tomllib.loads("\n".join(lines[:end])), keys)
            return True

        return bisect.bisect_left(range(len(lines)), x=True, key=is_set_by) + 1

    def refuse(self, path: KeyPath, problem: str, remedy: str | None = None) -> InvalidRequest:
        """Return the error for a key."""
        return InvalidRequest(f"{self.name}, line {self.find_line(path)}: {problem}", hint=remedy)


def read_toml(name: str, text: str) -> TomlFile:
    """Parse a file with any kind of line ending. Raises InvalidRequest."""
    text = re.sub(r"\r+\n|\r", "\n", text.removeprefix("\ufeff"))
    try:
        return TomlFile(name, text, tomllib.loads(text))
    except RecursionError:
        raise InvalidRequest(f"{name}: its values are nested too deeply") from None
    except ValueError as error:
        lines = text.rstrip("\n").split("\n")
        position = _POSITION.search(str(error))
        number = min(int(position[1]), len(lines)) if position and position[1] else len(lines)
        remedy = next((fix for pattern, fix in _REMEDIES if re.search(pattern, lines[number - 1])), _DEFAULT_REMEDY)
        raise InvalidRequest(f"{name}, line {number}: {_POSITION.sub('', str(error))}", hint=remedy) from None


def decode_file(name: str, content: bytes) -> str:
    """Decode UTF-8, or the encoding that a byte order mark names. Raises InvalidRequest."""
    encoding = next((each for mark, each in _ENCODINGS if content.startswith(mark)), "utf-8-sig")
    try:
        text = content.decode(encoding)
    except UnicodeDecodeError as error:
        text = content[: error.start].decode(encoding, errors="ignore") + "\0"
    if "\0" in text:
        line = text.partition("\0")[0].count("\n") + 1
        raise InvalidRequest(f"{name}, line {line}: the text is not valid UTF-8", hint="save the file as UTF-8")
    return text


def _has_key(data: Any, path: KeyPath) -> bool:
    try:
        for part in path:
            data = data[part]
    except (LookupError, TypeError):
        return False
    return True


def format_table(path: Sequence[str], table: Mapping[str, Any], *, inline_in: str) -> str:
    """Write a table with its header, and then its inner tables. Those in a table named `inline_in` take one line."""
    has_headers = path[-1] != inline_in
    tables = {name: value for name, value in table.items() if isinstance(value, Mapping) and value and has_headers}
    lines = [f"{_format_key(name)} = {format_value(value)}\n" for name, value in table.items() if name not in tables]
    own = [f"[{'.'.join(map(_format_key, path))}]\n{''.join(lines)}"] if lines or not tables else []
    return "\n".join(
        (*own, *(format_table((*path, name), value, inline_in=inline_in) for name, value in tables.items()))
    )


def format_value(value: object) -> str:
    """Write a value on one line. TOML has no null, so such entries are left out."""
    if isinstance(value, Mapping):
        entries = (f"{_format_key(name)} = {format_value(each)}" for name, each in value.items() if each is not None)
        return "{" + ", ".join(entries) + "}"
    if isinstance(value, list | tuple):
        return "[" + ", ".join(format_value(each) for each in value if each is not None) + "]"
    return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")


def _format_key(name: str) -> str:
    return name if _BARE_KEY.fullmatch(name) else format_value(name)

"""Read and write TOML files that people edit. An error names the file, the line and the remedy."""

import json
import re
import tomllib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

import tomli_w

from oah.errors import InvalidRequest

KeyPath = Sequence[str | int]

_POSITION = re.compile(r" \(at (?:line (\d+), column \d+|end of document)\)")
_REMEDIES = (
    (r"[\u201c\u201d\u2018\u2019]", "replace the typographic quotes with straight ones"),
    (r"[\u00a0\u200b\u202f\ufeff]", "replace the invisible characters with ordinary spaces"),
    (r"^\s*```", "remove the Markdown fence"),
    (r"^(<{7}|={7}|>{7})", "resolve the merge conflict"),
    (r"^\s*[\w-]+:(\s|$)", 'this is TOML and not YAML, so write name = "value"'),
    (r'"[^"]*\\', "put a text that has backslashes in single quotes"),
    (r"=\s*[^\s\"'\[{]", "put the text in double quotes"),
)
_DEFAULT_REMEDY = 'write each entry once, as name = "value", and close all quotes and brackets'
_BARE_KEY = re.compile(r"[A-Za-z0-9_-]+")
_STRING_OR_COMMENT = re.compile(
    r"""
    "{3} (?: [^"\\]++ | \\. | "(?!"") )*+ "{0,5}
    | '{3} (?: [^']++ | '(?!'') )*+ '{0,5}
    | " (?: [^"\\\n]++ | \\. )*+ "?
    | ' [^'\n]*+ '?
    | \# [^\n]*+
    """,
    re.VERBOSE | re.DOTALL,
)
"""Matches a TOML string or comment. A string may lack its end, so that an invalid file is also scanned only once."""
_STATEMENT = re.compile(r"[ \t]*+(?P<header>\[*+)(?P<key>[^=\]]+)")
_KEY_PART = re.compile(r"[^.\s]+")
_MAX_CONFIG_KEY_PARTS = 64
_MAX_KEY_PARTS = 32


@dataclass(frozen=True)
class TomlFile:
    """A parsed file. `name` is the one that messages show."""

    name: str
    text: str
    data: dict[str, Any]
    _lines: dict[tuple[str | int, ...], int] = field(default_factory=dict, init=False, compare=False)

    def find_line(self, path: KeyPath) -> int:
        """Return the line that sets a key, or else its nearest table. The parser does not report positions."""
        keys = tuple(path)
        while keys and keys not in self._lines:
            if (statement := next(self._statements, None)) is None:
                keys = keys[:-1]
                continue
            named, number = statement
            for length in range(1, len(named) + 1):
                self._lines.setdefault(named[:length], number)
        return self._lines.get(keys, 1)

    @cached_property
    def _statements(self) -> Iterator[tuple[tuple[str, ...], int]]:
        """An iterator over the file's keys and their line numbers. `find_line` advances it only as far as necessary."""
        return _list_keys(self.text)

    def refuse(self, path: KeyPath, problem: str, remedy: str | None = None) -> InvalidRequest:
        """Return the error for a key."""
        return InvalidRequest(f"{self.name}, line {self.find_line(path)}: {problem}", hint=remedy)


def read_toml(name: str, text: str, *, max_key_parts: int = _MAX_KEY_PARTS) -> TomlFile:
    """Parse a file with any kind of line ending. Raises InvalidRequest."""
    text = re.sub(r"(?<!\r)\r++\n", "\n", text.removeprefix("\ufeff")).replace("\r", "\n")
    _refuse_long_keys(name, text, max_key_parts)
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


def read_as_json(text: str) -> dict[str, Any]:
    """Parse a program's configuration that a repository or an agent may have written. Raises ValueError."""
    try:
        _refuse_long_keys("config.toml", text, _MAX_CONFIG_KEY_PARTS)
    except InvalidRequest as error:
        raise ValueError(error.message) from None
    return dict(json.loads(json.dumps(tomllib.loads(text), default=str)))


def _mask_texts(text: str) -> str:
    """Overwrite strings with letters and comments with spaces, so that all punctuation that is left is syntax."""
    return _STRING_OR_COMMENT.sub(lambda found: (" " if found[0][0] == "#" else "x") * len(found[0]), text)


def _list_keys(text: str) -> Iterator[tuple[tuple[str, ...], int]]:
    """Yield each key or table with its line. Those inside an array or an inline table are missing."""
    masked = _mask_texts(text)
    table: tuple[str, ...] = ()
    number, counted = 1, 0
    for statement in _find_statements(masked):
        start, end = statement.span("key")
        number += text.count("\n", counted, start)
        counted = start
        keys = tuple(_read_key(text[slice(*each.span())]) for each in _KEY_PART.finditer(masked, start, end))
        yield keys if statement["header"] else table + keys, number
        table = keys if statement["header"] else table


def _find_statements(masked: str) -> Iterator[re.Match[str]]:
    """Yield the beginning of each table header and each assignment of a valid file."""
    depth = 0
    for line in re.finditer(r"[^\n]+", masked):
        if depth == 0 and (statement := _STATEMENT.match(masked, *line.span())):
            yield statement
        depth += sum(map(line[0].count, "[{")) - sum(map(line[0].count, "]}"))


def _read_key(text: str) -> str:
    return text if _BARE_KEY.fullmatch(text) else str(tomllib.loads(f"key = {text}")["key"])


def _refuse_long_keys(name: str, text: str, max_parts: int) -> None:
    """Raise `InvalidRequest` if a dotted key has more than `max_parts` parts.

    The TOML parser's time and memory grow with the square of a key's length.
    """
    if found := re.search(rf"(?:\.[\w \t-]*+){{{max_parts}}}", _mask_texts(text)):
        number = text.count("\n", 0, found.start()) + 1
        problem = f"a key has more than {max_parts} parts"
        raise InvalidRequest(f"{name}, line {number}: {problem}", hint="put a text that has dots in double quotes")


def format_toml(document: Mapping[str, Any]) -> str:
    """Write a file. TOML has no null, so such entries are left out."""
    return tomli_w.dumps(_drop_nulls(document))


def _drop_nulls(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {name: _drop_nulls(each) for name, each in value.items() if each is not None}
    if isinstance(value, list | tuple):
        return [_drop_nulls(each) for each in value if each is not None]
    return value

"""Execute hot-path statements, whose parameters are mostly arrays with one element per run.

psycopg inspects and converts list elements one by one in Python, and parses statements over 4 kB on every call. That
costs more than the server needs to execute them. Here each statement is parsed once and arrays are sent as literals.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import cache
from typing import Any

from psycopg import Connection, RawCursor

_PLACEHOLDER = re.compile(r"%\((\w+)\)s")


class BatchCursor:
    """Cursor for constant statements with `%(name)s` placeholders. The server infers the type of each array."""

    def __init__(self, connection: Connection[Any]) -> None:
        self._cursor: RawCursor[Any] = RawCursor(connection)

    def execute(self, statement: str, arguments: Mapping[str, Any] | None = None) -> RawCursor[Any]:
        """Execute a statement and return the cursor with its rows."""
        query, names = _number_placeholders(statement)
        values = [arguments[name] for name in names] if arguments else []
        return self._cursor.execute(query, [_array_literal(v) if isinstance(v, list) else v for v in values])


@cache
def _number_placeholders(statement: str) -> tuple[bytes, tuple[str, ...]]:
    names = tuple(dict.fromkeys(_PLACEHOLDER.findall(statement)))
    return _PLACEHOLDER.sub(lambda match: f"${names.index(match[1]) + 1}", statement).encode(), names


def _array_literal(values: Sequence[str | int | datetime | None]) -> str:
    elements = [
        "NULL" if value is None else '"' + str(value).replace("\\", "\\\\").replace('"', '\\"') + '"'
        for value in values
    ]
    return "{" + ",".join(elements) + "}"

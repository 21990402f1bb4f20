"""Send several statements to PostgreSQL in one round trip, using libpq's pipeline mode.

psycopg's own cursors and pipelines choose adapters and convert list elements in Python on every call. For the hot-path
statements, that costs more than the server needs to execute them. Here parameters are sent as text, the server infers
their types, and each statement's row loaders are chosen once per connection.
"""

import re
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any

import psycopg
from psycopg import adapt, generators
from psycopg.abc import PQGen, Transformer
from psycopg.pq import ExecStatus
from psycopg.pq.abc import PGresult

_PLACEHOLDER = re.compile(r"%\((\w+)\)s")
_FAILED = int(ExecStatus.FATAL_ERROR)


@dataclass(slots=True)
class Query:
    """A constant statement with `%(name)s` placeholders. `rows` is set when its result has been received."""

    statement: str
    arguments: Mapping[str, Any] | None = None
    prepare: bool = True
    rows: list[Any] | None = None


class Pipeline:
    """The pipeline state of one connection. A round trip is one `send`, followed by `receive`."""

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        self._connection = connection
        self._pgconn = connection.pgconn
        self._encoding = connection.info.encoding
        self._names: dict[str, bytes] = {}
        self._name_count = 0
        self._loaders: dict[str, Transformer] = {}
        self._sent: deque[tuple[Query, bytes | None]] = deque()
        """Unanswered queries, each with its new name if it is being prepared."""

    def send(self, queries: Sequence[Query], *, early: Sequence[Query] = ()) -> None:
        """Buffer queries. The server answers those in `early` before it executes the others."""
        encoded = [(query, *self._encode(query)) for query in (*early, *queries)]
        self._pgconn.enter_pipeline_mode()
        for count, (query, text, values) in enumerate(encoded, start=1):
            self._send_query(query, text, values)
            if count == len(early):
                self._pgconn.send_flush_request()
        self._pgconn.pipeline_sync()

    def receive_early(self, count: int) -> PQGen[None]:
        """Read the results of the `count` queries that were passed to `send` as `early`.

        Those queries were sent in the first packet. The rest of a large batch may be unsent while the server waits for
        a lock. After an error, the connection must be closed.
        """
        for _ in range(count):
            if error := (yield from self._receive_next()):
                raise error

    def receive(self) -> PQGen[None]:
        """Read the remaining results and raise the first error. The server skips the queries after an error."""
        yield from generators.send(self._pgconn)
        error = None
        while self._sent and error is None:
            error = yield from self._receive_next()
        self._sent.clear()
        while not self._connection.closed:
            results = yield from generators.fetch_many(self._pgconn)
            if results and results[0].status == ExecStatus.PIPELINE_SYNC:
                self._pgconn.exit_pipeline_mode()
                break
        if isinstance(error, psycopg.errors.FeatureNotSupported):  # The schema changed under a prepared statement.
            self._names.clear()
            self._loaders.clear()
        if error is not None:
            raise error

    def _encode(self, query: Query) -> tuple[bytes, list[bytes | None]]:
        text, names = _number_placeholders(query.statement)
        values = map((query.arguments or {}).__getitem__, names)
        return text, [None if value is None else _literal(value).encode(self._encoding) for value in values]

    def _send_query(self, query: Query, text: bytes, values: list[bytes | None]) -> None:
        name, new_name = self._names.get(query.statement), None
        if name is None and query.prepare and self._connection.prepare_threshold is not None:
            self._name_count += 1
            name = new_name = b"oah_%d" % self._name_count
            self._pgconn.send_prepare(name, text)
        if name is None:
            self._pgconn.send_query_params(text, values)
        else:
            self._pgconn.send_query_prepared(name, values)
        self._sent.append((query, new_name))

    def _receive_next(self) -> PQGen[psycopg.Error | None]:
        query, new_name = self._sent.popleft()
        results = yield from generators.fetch_many(self._pgconn)
        if new_name is not None and results and results[0].status != _FAILED:
            self._names[query.statement] = new_name
            results = yield from generators.fetch_many(self._pgconn)
        if not results:
            return psycopg.OperationalError("the server sent no result")
        if results[0].status == _FAILED:
            error = psycopg.errors.error_from_result(results[0], self._encoding)
            return error if error.sqlstate else psycopg.OperationalError(str(error))
        query.rows = self._load_rows(query.statement, results[0])
        return None

    def _load_rows(self, statement: str, result: PGresult) -> list[Any]:
        if not result.ntuples:
            return []
        is_new = statement not in self._loaders
        if is_new:
            self._loaders[statement] = adapt.Transformer(self._connection)
        loader = self._loaders[statement]
        loader.set_pgresult(result, set_loaders=is_new)
        rows: list[Any] = loader.load_rows(0, result.ntuples, tuple)
        result.clear()
        return rows


@cache
def _number_placeholders(statement: str) -> tuple[bytes, tuple[str, ...]]:
    names = tuple(dict.fromkeys(_PLACEHOLDER.findall(statement)))
    return _PLACEHOLDER.sub(lambda match: f"${names.index(match[1]) + 1}", statement).encode(), names


def _literal(value: object) -> str:
    if isinstance(value, bytes):
        return "\\x" + value.hex()
    text = _array_literal(value) if isinstance(value, (list, tuple)) else str(value)
    if "\0" in text:  # libpq would cut the value there.
        raise psycopg.DataError("PostgreSQL text fields cannot contain NUL characters")
    return text


def _array_literal(values: Sequence[Any]) -> str:
    """Format an array. One that has only NULLs is sent empty, because `unnest` pads its shorter arguments."""
    nulls = values.count(None)
    if nulls == len(values):
        return "{}"
    if nulls:
        return "{" + ",".join(["NULL" if value is None else f'"{_escape(str(value))}"' for value in values]) + "}"
    texts = values if isinstance(values[0], str) else list(map(str, values))
    joined = "".join(texts)
    return '{"' + '","'.join(map(_escape, texts) if '"' in joined or "\\" in joined else texts) + '"}'


def _escape(text: str) -> str:
    return text.replace("\\", "\\\\").replace('"', '\\"')

"""Provide transactions and batch statements for the bus tables, in OAH's database or an application's."""

import secrets
import time
import zlib
from abc import ABC, abstractmethod
from collections.abc import Collection, Generator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import cache
from typing import Any

from sqlalchemy import ColumnElement, Connection, Executable, Table, any_, literal, select, text
from sqlalchemy.dialects import postgresql, sqlite

from oah.adapters.sql.schema.bus_messages import BusTables
from oah.ports.store.maintenance.dead_letters import NewDeadLetter

# Statistics of a queue table are outdated within seconds, and a plan made while it was empty would scan it.
_POSTGRES_BEGIN = """
SELECT CAST(extract(epoch FROM clock_timestamp()) * 1000000 AS bigint), set_config('enable_seqscan', 'off', true),
  set_config('enable_bitmapscan', 'off', true), set_config('enable_sort', 'off', true), set_config('jit', 'off', true)
"""
_POSTGRES_LOCK = f"""{_POSTGRES_BEGIN}, set_config('idle_in_transaction_session_timeout', '30s', true)
FROM pg_advisory_xact_lock(:key)"""


class BusDatabase(ABC):
    """A database that holds the bus tables."""

    def __init__(self, tables: BusTables, dialect: str) -> None:
        self.tables = tables
        self.is_postgres = dialect == "postgresql"

    @abstractmethod
    def read(self) -> AbstractContextManager[Connection]:
        """Open a read-only transaction."""

    @abstractmethod
    def write(self) -> AbstractContextManager[Connection]:
        """Open a write transaction. On SQLite it holds the write lock from the start."""

    @abstractmethod
    def report_dead(self, connection: Connection, letters: Sequence[NewDeadLetter]) -> None:
        """Report DLQ and poison messages from within the transaction that records them."""

    @abstractmethod
    def report_redriven(self, connection: Connection, subjects: Sequence[str], *, by: str) -> None:
        """Report that DLQ messages are being sent again."""

    @contextmanager
    def snapshot(self) -> Generator[tuple[Connection, int]]:
        """Open a read-only transaction, and yield it with the database's time."""
        with self.read() as connection:
            yield connection, self._begin(connection, _POSTGRES_BEGIN)

    @contextmanager
    def locked(self, *names: str) -> Generator[tuple[Connection, int]]:
        """Open a write transaction that excludes others with any of the names. Yield it with the database's time."""
        keys = [zlib.crc32(f"{self.tables.outbox.name}/{name}".encode()) for name in sorted(names)]
        with self.write() as connection:
            times = [self._begin(connection, _POSTGRES_LOCK, key=key) for key in keys]
            yield connection, times[-1]

    def _begin(self, connection: Connection, statement: str, **parameters: int) -> int:
        if not self.is_postgres:
            return time.time_ns() // 1000  # SQLite runs in this process and has the same clock.
        return int(connection.execute(text(statement), parameters).one()[0])

    def among(self, column: ColumnElement[Any], values: Collection[Any]) -> ColumnElement[bool]:
        """Build `column IN values`, as a single array parameter on PostgreSQL."""
        if self.is_postgres:
            return column == any_(_array(column, list(values)))
        return column.in_(values)

    def upsert(self, table: Table) -> Any:
        """Return an INSERT that supports ON CONFLICT."""
        return postgresql.insert(table) if self.is_postgres else sqlite.insert(table)

    def insert_missing(self, connection: Connection, table: Table, rows: Sequence[Mapping[str, Any]]) -> int:
        """Insert rows in order, skipping those that exist. Return the number inserted."""
        if not rows:
            return 0
        as_arrays = self.is_postgres and len(rows) > 1
        schema, quote = connection.schema_for_object(table), connection.dialect.identifier_preparer.quote_schema
        statement = _build_insert(table, f"{quote(schema)}." if schema else "", tuple(rows[0]), as_arrays=as_arrays)
        parameters: Any = {name: [row[name] for row in rows] for name in rows[0]} if as_arrays else rows
        return connection.execute(statement, parameters).rowcount

    def load_identity(self, connection: Connection) -> str:
        """Return this database's random identity, creating it on first use."""
        query = select(self.tables.identity.c.value)
        if (value := connection.execute(query).scalar()) is None:
            self.insert_missing(connection, self.tables.identity, [{"id": 1, "value": secrets.token_hex(16)}])
            value = connection.execute(query).scalar_one()
        return str(value)


def _array(column: ColumnElement[Any], values: list[Any]) -> ColumnElement[Any]:
    return literal(values, postgresql.ARRAY(column.type, dimensions=1))


@cache
def _build_insert(table: Table, schema_prefix: str, names: tuple[str, ...], *, as_arrays: bool) -> Executable:
    """Build an INSERT for a batch. With `as_arrays`, it takes one PostgreSQL array per column."""
    if as_arrays:
        types = {int: "bigint", str: "text", bytes: "bytea"}
        arrays = ", ".join(f"CAST(:{name} AS {types[table.c[name].type.python_type]}[])" for name in names)
        source = f"SELECT * FROM unnest({arrays})"
    else:
        source = f"VALUES ({', '.join(f':{name}' for name in names)})"
    return text(f"INSERT INTO {schema_prefix}{table.name} ({', '.join(names)}) {source} ON CONFLICT DO NOTHING")

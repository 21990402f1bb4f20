"""Cursors for the hot-path statements. They differ in when they send a statement."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Protocol

import psycopg
from psycopg.pq import TransactionStatus
from sqlalchemy import Engine, PoolProxiedConnection

from oah.adapters.sql.db.database import commit_or_raise
from oah.adapters.sql.postgres.connections import STALE_AFTER_SECONDS, BoundedConnection
from oah.adapters.sql.postgres.pipeline import Query

type Arguments = Mapping[str, Any] | None


class BatchCursor(Protocol):
    """Cursor for constant statements with `%(name)s` placeholders."""

    def defer_queries(self, queries: Sequence[Query]) -> Callable[[], list[Any]]:
        """Execute queries no later than the next result or the commit. Return a function that gets all their rows."""
        ...

    def defer(self, statement: str, arguments: Arguments = None) -> Callable[[], list[Any]]:
        """Execute one statement as `defer_queries` does."""
        return self.defer_queries([Query(statement, arguments)])

    def fetch(self, statement: str, arguments: Arguments = None) -> list[Any]:
        """Execute a statement and return its rows."""
        return self.defer(statement, arguments)()


class SharedCursor(BatchCursor):
    """Sends each statement immediately, because SQLAlchemy statements run in the same transaction."""

    def __init__(self, connection: BoundedConnection) -> None:
        self._connection = connection

    def defer_queries(self, queries: Sequence[Query]) -> Callable[[], list[Any]]:
        """Execute queries now."""
        if queries:
            self._connection.exchange(queries)
        return lambda: _join_rows(queries)


class TransactionCursor(BatchCursor):
    """Runs its own transaction, and holds statements back until a result is needed.

    BEGIN travels with the first statements and is the health check. If it fails on a pooled connection, those
    statements are repeated on a new one. That is safe because the COMMIT of a write is never among them.
    """

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._pooled: PoolProxiedConnection | None = None
        self._unsent: list[Query] = []

    def defer_queries(self, queries: Sequence[Query]) -> Callable[[], list[Any]]:
        """Queue queries."""
        self._unsent += queries

        def rows() -> list[Any]:
            if queries and queries[-1].rows is None:
                self._flush()
            return _join_rows(queries)

        return rows

    def commit(self) -> None:
        """Send the queued statements and COMMIT. Raises `InDoubt` if the connection breaks."""
        if self._pooled is None:
            self._flush()
        self._unsent.append(Query("COMMIT", prepare=False))
        commit_or_raise(self._flush, lambda: self._connection.closed)

    def close(self) -> None:
        """Roll back unless committed, and return the connection to the pool."""
        if self._pooled is None:
            return
        connection = self._connection
        if connection.pgconn.transaction_status != TransactionStatus.IDLE:
            with suppress(psycopg.Error):
                connection.rollback()
            if connection.pgconn.transaction_status != TransactionStatus.IDLE:
                self._pooled.invalidate()
        self._pooled.close()
        self._pooled = None

    @property
    def _connection(self) -> BoundedConnection:
        connection = None if self._pooled is None else self._pooled.driver_connection
        assert isinstance(connection, BoundedConnection)  # created by Connector
        return connection

    def _flush(self) -> None:
        queries, self._unsent = self._unsent, []
        if self._pooled is not None:
            self._connection.exchange(queries)
            return
        while not self._begin(queries):
            self.close()
        self._connection.receive()

    def _begin(self, queries: list[Query]) -> bool:
        """Send BEGIN and the queries on a pooled connection. Return False if that connection was stale."""
        self._pooled = self._engine.raw_connection()
        connection = self._connection
        reused = connection.reused
        try:
            connection.begin_with(queries, STALE_AFTER_SECONDS if reused else None)
        except psycopg.Error:
            if not (reused and connection.closed):
                raise
            connection.connector.expire_connections(connection.generation)  # They lead to the same server.
            return False
        return True


class LookupCursor(TransactionCursor):
    """Runs the queued statements, which must not write, as a whole transaction in one round trip."""

    def _flush(self) -> None:
        self.defer("ROLLBACK")
        try:
            super()._flush()
        finally:
            self.close()


def _join_rows(queries: Sequence[Query]) -> list[Any]:
    return [row for query in queries for row in query.rows or ()]

"""Open PostgreSQL connections with bounded waits.

Hot-path connections prepare every statement on first use and restrict the planner, so that plans made on empty tables
remain efficient during a burst. The server aborts idle transactions, so a suspended process cannot keep its session
locks. The client times out if the server does not respond.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any, TypeVar

import psycopg
from psycopg.abc import PQGen
from psycopg.conninfo import conninfo_to_dict
from psycopg.types.string import TextLoader

from oah.adapters.sql.db.database import MarkedOwners, RunSignal
from oah.adapters.sql.db.errors import translate_sql_errors
from oah.errors import InvalidRequest, Unavailable

RV = TypeVar("RV")

CONNECT_SECONDS = 2
RESPONSE_TIMEOUT = timedelta(seconds=15)
"""Client-side response timeout. The server's timeouts are shorter, so they fire first while it is responsive."""
SERVER_SETTINGS = {
    "timezone": "UTC",
    "statement_timeout": "10s",
    "lock_timeout": "8s",
    "idle_in_transaction_session_timeout": "5s",
}
PLANNER_SETTINGS = {
    "enable_seqscan": "off",
    "enable_hashjoin": "off",
    "enable_mergejoin": "off",
    "enable_bitmapscan": "off",
    "enable_sort": "off",
    "jit": "off",
    "plan_cache_mode": "force_generic_plan",
}
KEEPALIVE_SETTINGS = {
    "keepalives_idle": 10,
    "keepalives_interval": 3,
    "keepalives_count": 3,
    "tcp_user_timeout": 15_000,
}

MARK = """
WITH c AS MATERIALIZED (SELECT * FROM unnest(%(sessions)s::text[], %(tokens)s::text[]) AS c(session_id, token)),
l AS MATERIALIZED (SELECT session_id, claim_token, worker_id FROM session_owners
  WHERE session_id = ANY(%(sessions)s::text[]) FOR NO KEY UPDATE SKIP LOCKED)
UPDATE session_owners o SET seen_at = clock_timestamp()
FROM c JOIN l ON l.session_id = c.session_id AND l.claim_token = c.token AND l.worker_id = %(worker)s
WHERE o.session_id = ANY(%(sessions)s::text[]) AND o.session_id = l.session_id RETURNING o.session_id
"""
MARK_ONE = """
UPDATE session_owners SET seen_at = clock_timestamp()
WHERE session_id = %(session)s AND claim_token = %(token)s AND worker_id = %(worker)s
"""
SIGNALS = """
SELECT r.session_id, r.id, r.attempt, r.claim_token, r.cancel_requested_at IS NOT NULL, r.stop_reason,
  r.cancel_requested_by, CASE WHEN r.status = 'waiting_tool' THEN 0
    ELSE (extract(epoch FROM clock_timestamp() - o.heard_at) * 1000000)::bigint END
FROM unnest(%(sessions)s::text[], %(tokens)s::text[]) AS c(session_id, token)
CROSS JOIN LATERAL (SELECT session_id, id, attempt, claim_token, status, cancel_requested_at, cancel_requested_by,
    stop_reason FROM runs WHERE session_id = c.session_id AND status IN ('running', 'waiting_tool') LIMIT 1) r
LEFT JOIN LATERAL (SELECT heard_at FROM session_owners WHERE session_id = c.session_id LIMIT 1) o ON true
WHERE r.claim_token = c.token
  AND (r.cancel_requested_at IS NOT NULL OR r.status = 'waiting_tool' OR o.heard_at IS NOT NULL)
"""


class BoundedConnection(psycopg.Connection[Any]):
    """Connection that closes itself when a response times out."""

    answer_within: float = RESPONSE_TIMEOUT.total_seconds()

    def wait(self, gen: PQGen[RV], interval: float = 0.1, timeout: float | None = None) -> RV:
        """Wait for a response, raising `OperationalError` on timeout."""
        limit = self.answer_within if timeout is None else timeout
        try:
            return super().wait(gen, interval, limit)
        except psycopg.errors._WaitTimeout as error:
            self.close()
            raise psycopg.OperationalError(f"no answer within {limit:.3g} s") from error


class Connector:
    """Factory for the different kinds of connection to one server."""

    def __init__(self, url: str) -> None:
        try:
            self._info = conninfo_to_dict(url.replace("postgresql+psycopg://", "postgresql://", 1))
        except psycopg.ProgrammingError as error:
            raise InvalidRequest(f"no PostgreSQL address: {error}", hint="postgresql://user@host/database") from error

    def open(self, settings: dict[str, str], *, autocommit: bool = False, prepare: int | None = 5) -> BoundedConnection:
        """Open a connection with the given server settings.

        `prepare` is the number of executions before a statement is prepared.
        """
        given = str(self._info.get("options") or "")
        options = " ".join([given, *(f"-c {name}={value}" for name, value in settings.items())]).strip()
        parameters: dict[str, Any] = {
            "connect_timeout": CONNECT_SECONDS,
            "application_name": "oah",
            **KEEPALIVE_SETTINGS,
            **self._info,
            "options": options,
        }
        return BoundedConnection.connect(**parameters, autocommit=autocommit, prepare_threshold=prepare)

    def open_default(self) -> BoundedConnection:
        """Open a connection for SQLAlchemy Core.

        Statements are not prepared, because cached plans go stale as tables grow.
        """
        return self.open(SERVER_SETTINGS, prepare=None)

    def open_hot(self) -> BoundedConnection:
        """Open a connection for the hot-path statements."""
        connection = self.open({**SERVER_SETTINGS, **PLANNER_SETTINGS}, prepare=0)
        connection.adapters.register_loader("jsonb", TextLoader)  # usually empty, so parsed only when needed
        return connection

    def open_for_migration(self) -> BoundedConnection:
        """Open a connection for migrations, without server-side timeouts."""
        connection = self.open({"timezone": "UTC", "statement_timeout": "0", "lock_timeout": "0"})
        connection.answer_within = timedelta(days=1).total_seconds()
        return connection


class MarkConnection:
    """Dedicated connection for liveness marks, opened lazily and discarded on any error.

    The batch update skips locked rows, which are then retried one at a time. A mark therefore never waits for one row
    while holding another, and cannot deadlock.
    """

    def __init__(self, connector: Connector) -> None:
        self._connector = connector
        self._lock = threading.Lock()
        self._connection: BoundedConnection | None = None
        self._limit_ms = 0

    def mark(self, worker: str, table: Sequence[tuple[str, str]], timeout: timedelta) -> MarkedOwners:
        """Refresh the owner rows, or raise `Unavailable` if that takes longer than `timeout`."""
        deadline = time.monotonic() + timeout.total_seconds()
        if not self._lock.acquire(timeout=timeout.total_seconds()):
            raise Unavailable("the mark's connection is busy")
        try:
            with translate_sql_errors():
                return self._mark_owners(worker, table, lambda: deadline - time.monotonic(), timeout)
        except BaseException:
            self._disconnect()
            raise
        finally:
            self._lock.release()

    def close(self) -> None:
        """Close the connection."""
        with self._lock:
            self._disconnect()

    def _mark_owners(
        self, worker: str, table: Sequence[tuple[str, str]], left: Callable[[], float], timeout: timedelta
    ) -> MarkedOwners:
        connection = self._ensure_connection(timeout, left())
        arguments = {"sessions": [s for s, _ in table], "tokens": [t for _, t in table], "worker": worker}

        def execute(statement: str, given: dict[str, Any]) -> psycopg.Cursor[Any]:
            if (limit := left()) <= 0:
                raise Unavailable("the mark's time is over")
            connection.answer_within = limit
            return connection.execute(statement, given)

        marked = {row[0] for row in execute(MARK, arguments)}
        unread: frozenset[str] = frozenset()
        rest = [pair for pair in table if pair[0] not in marked]
        for n, (session, token) in enumerate(rest):
            row_arguments = {"session": session, "token": token, "worker": worker}
            try:
                found = execute(MARK_ONE, row_arguments).rowcount
            except psycopg.errors.LockNotAvailable:
                # The row is still locked. Earlier results are valid; ownership of the remaining sessions is unknown.
                unread = frozenset(s for s, _ in rest[n:])
                break
            if found:
                marked.add(session)
        return MarkedOwners(marked, list(map(RunSignal._make, execute(SIGNALS, arguments).fetchall())), unread)

    def _ensure_connection(self, timeout: timedelta, left: float) -> BoundedConnection:
        limit_ms = max(1, timeout // timedelta(milliseconds=1))
        if self._connection is None or self._connection.closed:
            self._connection = self._connector.open({"timezone": "UTC", **PLANNER_SETTINGS}, autocommit=True, prepare=0)
            self._limit_ms = 0
        self._connection.answer_within = max(0.001, left)
        if self._limit_ms != limit_ms:
            self._connection.execute(
                f"SET statement_timeout = {limit_ms}; SET lock_timeout = {max(1, limit_ms // 4)}", prepare=False
            )
            self._limit_ms = limit_ms
        return self._connection

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._connection = None

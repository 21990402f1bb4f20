"""Open PostgreSQL connections with bounded waits.

Hot-path connections prepare every statement on first use and restrict the planner, so that plans made on empty tables
remain efficient during a burst. The server aborts idle transactions, so a suspended process cannot keep its session
locks. The client times out if the server does not respond.

Behind a pooler such as PgBouncer, consecutive transactions may run in different server sessions. There, settings are
sent with every BEGIN and statements are not prepared.
"""

import os
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from functools import cached_property
from typing import Any

import psycopg
from psycopg import generators, sql
from psycopg.abc import AdaptContext, Buffer, PQGen
from psycopg.adapt import Loader
from psycopg.pq import ExecStatus, TransactionStatus
from psycopg.types.string import TextLoader

from oah.adapters.sql.columns import EARLIEST, LATEST
from oah.adapters.sql.db.database import MarkedOwners, RunSignal
from oah.adapters.sql.db.errors import translate_sql_errors
from oah.adapters.sql.postgres.diagnostics import CONNECTIONS
from oah.adapters.sql.postgres.options import TIMEOUTS, list_option_names, split_options, timeout_seconds
from oah.adapters.sql.postgres.pipeline import Pipeline, Query
from oah.adapters.sql.postgres.url import parse_url, read_password, split_password_file
from oah.errors import Unavailable

CONNECT_SECONDS = 2
RESPONSE_MARGIN_SECONDS = 5
"""How much longer the client waits than `statement_timeout`, so that a responsive server times out first."""
UNLIMITED_SECONDS = 86_400
STALE_AFTER_SECONDS = 2
"""A pooled connection that does not answer BEGIN within this time is replaced."""
SAMPLED_ROUND_TRIPS = 32
BEGIN = ("BEGIN ISOLATION LEVEL READ COMMITTED", "SHOW transaction_read_only")
SERVER_SETTINGS = {
    "timezone": "UTC",
    "datestyle": "ISO",
    "default_transaction_isolation": "read committed",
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
SERVER_KEEPALIVE_SETTINGS = {
    "tcp_keepalives_idle": "30",
    "tcp_keepalives_interval": "10",
    "tcp_keepalives_count": "3",
    "tcp_user_timeout": "60000",
}
"""Make the server drop a vanished client after a minute. Behind a pooler, the server's client is the pooler."""

MARK = """
WITH l AS MATERIALIZED (SELECT o.session_id FROM unnest(%(sessions)s::text[], %(tokens)s::text[]) AS c(id, token)
  CROSS JOIN LATERAL (SELECT session_id, claim_token, worker_id FROM session_owners WHERE session_id = c.id
    LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED) o
  WHERE o.claim_token = c.token AND o.worker_id = %(worker)s)
UPDATE session_owners SET seen_at = clock_timestamp()
WHERE session_id = ANY(ARRAY(SELECT session_id FROM l)) RETURNING session_id
"""
MARK_ONE = """
UPDATE session_owners SET seen_at = clock_timestamp()
WHERE session_id = %(session)s AND claim_token = %(token)s AND worker_id = %(worker)s
"""
# The array keeps the planner from dropping the order, which rules out an index on the status of all sessions' runs.
ACTIVE_RUN = """FROM runs WHERE session_id = ANY(ARRAY[c.session_id]) AND status IN ('running', 'waiting_tool')
  ORDER BY session_id LIMIT 1"""
SIGNALS = f"""
SELECT r.session_id, r.id, r.attempt, r.claim_token, r.cancel_requested_at IS NOT NULL, r.stop_reason,
  r.cancel_requested_by, CASE WHEN r.status = 'waiting_tool' THEN 0
    ELSE (extract(epoch FROM clock_timestamp() - o.heard_at) * 1000000)::bigint END
FROM unnest(%(sessions)s::text[], %(tokens)s::text[]) AS c(session_id, token)
CROSS JOIN LATERAL (SELECT session_id, id, attempt, claim_token, status, cancel_requested_at, cancel_requested_by,
    stop_reason {ACTIVE_RUN}) r
LEFT JOIN LATERAL (SELECT heard_at FROM session_owners WHERE session_id = c.session_id LIMIT 1) o ON true
WHERE r.claim_token = c.token
  AND (r.cancel_requested_at IS NOT NULL OR r.status = 'waiting_tool' OR o.heard_at IS NOT NULL)
"""


class BoundedConnection(psycopg.Connection[Any]):
    """Connection that closes itself when a response times out."""

    answer_within: float = CONNECT_SECONDS
    settings: dict[str, str]
    behind_pooler = False
    reused = False
    """Whether a transaction was begun before, so that the connection may have gone stale since."""
    connector: Connector
    generation: int
    _begin_statements: tuple[str, ...] = BEGIN

    @cached_property
    def _batches(self) -> Pipeline:
        return Pipeline(self)

    def configure(self, settings: dict[str, str]) -> None:
        """Apply settings to the session or, behind a pooler, to each future transaction.

        A pooler reveals itself by announcing a process ID that is not the server's.
        """
        self.settings = settings
        for_session = settings | self.connector.server_keepalives
        is_direct = f" WHERE pg_backend_pid() = {self.info.backend_pid}".encode()
        self.behind_pooler = not self._query(self._render_settings(for_session, local=False) + is_direct)[0]
        if self.behind_pooler:
            self.prepare_threshold = None
            self._begin_statements = (*BEGIN, self._render_settings(settings, local=True).decode())

    def sees_tables(self) -> bool:
        """Return whether OAH's tables are on the current search path."""
        return self._query(b"SELECT to_regclass('dispatch_epochs')")[0] is not None

    def is_server_nearly_full(self) -> bool:
        """Return whether three quarters of the server's connection slots are taken. A pooler manages them itself."""
        statement = f"SELECT used > 0.75 * allowed FROM ({CONNECTIONS}) slots".encode()
        return not self.behind_pooler and self._query(statement)[0] == b"t"

    def begin(self, timeout: float | None = None) -> None:
        """Begin a transaction in one round trip. Raises `OperationalError` unless the server accepts writes."""
        self.reused = True
        self._require_primary(read_only=self._query("; ".join(self._begin_statements).encode(), timeout)[1] == b"on")

    def begin_with(self, queries: Sequence[Query], timeout: float | None) -> None:
        """Send BEGIN and the queries together, and wait only for BEGIN. If it fails, close the connection and raise."""
        begin = [Query(statement) for statement in self._begin_statements]
        try:
            if self.reused and self.generation != self.connector.generation:
                raise psycopg.OperationalError("the connection is expired")
            self.reused = True
            self._batches.send(queries, early=begin)
            self.wait(self._batches.receive_early(len(begin)), timeout=timeout)
            self._require_primary(read_only=begin[1].rows == [("on",)])
        except psycopg.DataError, UnicodeError:  # Nothing was sent.
            raise
        except BaseException:
            self.close()
            raise

    def exchange(self, queries: Sequence[Query]) -> None:
        """Execute the queries in one round trip."""
        try:
            self._batches.send(queries)
        except psycopg.OperationalError:
            self.close()
            raise
        self.receive()

    def receive(self) -> None:
        """Wait for the results of the queries that were sent."""
        try:
            self.wait(self._batches.receive())
        finally:
            if not self.closed and self.pgconn.pipeline_status:  # Results are still outstanding.
                self.close()

    def _require_primary(self, *, read_only: bool) -> None:
        if read_only:
            raise psycopg.OperationalError(f"the server at {self.info.host} is read-only, and OAH needs the primary")

    def _render_settings(self, settings: dict[str, str], *, local: bool) -> bytes:
        calls = [sql.SQL("set_config({}, {}, {})").format(name, value, local) for name, value in settings.items()]
        return b"SELECT " + sql.SQL(", ").join(calls).as_bytes(self)

    def _query(self, statements: bytes, timeout: float | None = None) -> list[bytes | None]:
        """Send statements without psycopg's implicit BEGIN, and return the first value of each result."""
        sent_at = time.monotonic()
        self.pgconn.send_query(statements)
        results = self.wait(generators.execute(self.pgconn), timeout=timeout)
        self.connector.record_round_trip(time.monotonic() - sent_at)
        if results[-1].status == ExecStatus.FATAL_ERROR:
            raise psycopg.OperationalError(results[-1].get_error_message())
        return [result.get_value(0, 0) if result.ntuples else None for result in results]

    def wait[RV](self, gen: PQGen[RV], interval: float = 0.1, timeout: float | None = None) -> RV:
        """Wait for a response, raising `OperationalError` on timeout."""
        limit = self.answer_within if timeout is None else timeout
        try:
            return super().wait(gen, interval, limit)
        except psycopg.OperationalError as error:
            if error.sqlstate is not None or self.closed:
                raise
            if self.pgconn.transaction_status != TransactionStatus.ACTIVE:
                raise
            self.close()  # the reply is still outstanding
            raise psycopg.OperationalError(f"no answer within {limit:.3g} s: {error}") from error


class ClampingTimestampLoader(Loader):
    """Loads a timestamp outside Python's range as the nearest one, instead of failing the whole result."""

    def __init__(self, oid: int, context: AdaptContext | None = None) -> None:
        super().__init__(oid, context)
        default = psycopg.adapters.get_loader(oid, self.format)
        assert default is not None  # built into psycopg
        self._load: Callable[[Buffer], datetime] = default(oid, context).load

    def load(self, data: Buffer) -> datetime:
        """Parse a `timestamptz` value."""
        try:
            return self._load(data)
        except psycopg.DataError:
            return EARLIEST if bytes(data).endswith((b"-infinity", b"BC")) else LATEST


class Connector:
    """Factory for the different kinds of connection to one server."""

    def __init__(self, url: str, *, process: str | None = None) -> None:
        self.generation = 0
        self._round_trips: deque[float] = deque(maxlen=SAMPLED_ROUND_TRIPS)
        self._application_name = "oah" if process is None else f"oah-{process}"
        url, self._password_file = split_password_file(url)
        self._info = parse_url(url)
        options = self._info.get("options")
        self._overrides, self._info["options"] = split_options(str(options or os.environ.get("PGOPTIONS", "")))
        self._environment_search_path = None if options else self._overrides.pop("search_path", None)
        own = list_option_names(self._info["options"])
        self.server_keepalives = {name: value for name, value in SERVER_KEEPALIVE_SETTINGS.items() if name not in own}
        hosts = str(self._info.get("host") or "")
        # A single host may be a pooler, which can announce an outdated role. BEGIN checks the role in any case.
        if not hosts or "," in hosts:
            self._info.setdefault("target_session_attrs", "read-write")

    def record_round_trip(self, seconds: float) -> None:
        """Record how long the server took to answer a trivial statement, such as BEGIN."""
        self._round_trips.append(seconds)

    def estimate_round_trip(self) -> float:
        """Return the fastest recent round trip in seconds. The slower ones also waited for a CPU."""
        return min(self._round_trips.copy(), default=0.0)

    def expire_connections(self, generation: int) -> None:
        """Make pooled hot-path connections fail their next BEGIN without waiting for the server.

        Each connection records this connector's `generation` counter when it opens. Connections of the given generation
        or an earlier one expire.
        """
        self.generation = max(self.generation, generation + 1)

    def open(
        self,
        settings: dict[str, str],
        *,
        autocommit: bool = False,
        prepare: int | None = None,
        answer_within: float | None = None,
    ) -> BoundedConnection:
        """Open a connection. `settings` take precedence over the URL's, and those over `SERVER_SETTINGS`.

        `prepare` is the number of executions before a statement is prepared.
        """
        settings = {**SERVER_SETTINGS, **self._overrides, **settings}
        parameters: dict[str, Any] = {
            "connect_timeout": CONNECT_SECONDS,
            "application_name": self._application_name,
            **KEEPALIVE_SETTINGS,
            **self._info,
            "client_encoding": "UTF8",
        }
        if self._password_file is not None:
            parameters["password"] = read_password(self._password_file)
        limit = timeout_seconds("statement_timeout", settings["statement_timeout"]) or UNLIMITED_SECONDS
        connection = BoundedConnection.connect(**parameters, autocommit=autocommit, prepare_threshold=prepare)
        connection.connector, connection.generation = self, self.generation
        connection.answer_within = answer_within or limit + RESPONSE_MARGIN_SECONDS
        connection.adapters.register_loader("timestamptz", ClampingTimestampLoader)
        try:
            # Earlier releases ignored PGOPTIONS, so their tables can be on the default search path.
            if self._environment_search_path and not connection.sees_tables():
                settings["search_path"] = self._environment_search_path
            connection.configure(settings)
        except BaseException:
            connection.close()
            raise
        return connection

    def open_default(self) -> BoundedConnection:
        """Open a connection for SQLAlchemy Core.

        Statements are not prepared, because cached plans go stale as tables grow.
        """
        return self.open({})

    def open_hot(self) -> BoundedConnection:
        """Open a connection for the hot-path statements."""
        connection = self.open(PLANNER_SETTINGS, prepare=0)
        connection.adapters.register_loader("jsonb", TextLoader)  # usually empty, so parsed only when needed
        return connection

    def open_for_migration(self) -> BoundedConnection:
        """Open a connection for migrations, without server-side timeouts."""
        return self.open(dict.fromkeys(TIMEOUTS, "0"))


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
            raise Unavailable("the database connection for lease renewal is busy")
        try:
            with translate_sql_errors():
                return self._mark_or_reconnect(worker, table, lambda: deadline - time.monotonic(), timeout)
        except BaseException:
            self._disconnect()
            raise
        finally:
            self._lock.release()

    def close(self) -> None:
        """Close the connection."""
        with self._lock:
            self._disconnect()

    def _mark_or_reconnect(
        self, worker: str, table: Sequence[tuple[str, str]], left: Callable[[], float], timeout: timedelta
    ) -> MarkedOwners:
        """Repeat the mark, which is idempotent, on a new connection if the existing one is stale."""
        if self._connection is not None:
            try:
                return self._mark_owners(worker, table, left, timeout)
            except psycopg.OperationalError, psycopg.errors.ReadOnlySqlTransaction:
                if left() <= 0:
                    raise
                self._disconnect()
        return self._mark_owners(worker, table, left, timeout)

    def _mark_owners(
        self, worker: str, table: Sequence[tuple[str, str]], left: Callable[[], float], timeout: timedelta
    ) -> MarkedOwners:
        connection = self._ensure_connection(timeout, left())
        arguments = {"sessions": [s for s, _ in table], "tokens": [t for _, t in table], "worker": worker}

        def execute(statement: str, given: dict[str, Any]) -> psycopg.Cursor[Any]:
            if (limit := left()) <= 0:
                raise Unavailable("the liveness mark timed out")
            connection.answer_within = limit
            if not connection.behind_pooler:
                return connection.execute(statement, given)
            connection.begin()
            try:
                connection.answer_within = max(0.001, left())
                return connection.execute(statement, given)
            finally:
                if not connection.closed:
                    connection.answer_within = max(0.001, left())
                    connection.commit()  # rolls back after an error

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
        timeouts = {"statement_timeout": str(limit_ms), "lock_timeout": str(max(1, limit_ms // 4))}
        if self._connection is None or self._connection.closed:
            self._connection = self._connector.open(
                PLANNER_SETTINGS | timeouts, autocommit=True, prepare=0, answer_within=max(0.001, left)
            )
        elif self._limit_ms != limit_ms:
            self._connection.answer_within = max(0.001, left)
            self._connection.configure(self._connection.settings | timeouts)
        self._limit_ms = limit_ms
        return self._connection

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
        self._connection = None

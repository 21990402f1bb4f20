"""SQLite backend with one shared writer per process, a reader pool and a connection for liveness marks."""

import sqlite3
import threading
import time
from collections.abc import Generator, Sequence
from contextlib import closing, contextmanager, suppress
from datetime import timedelta
from typing import Any

from sqlalchemy import Connection, create_engine, event
from sqlalchemy.dialects import sqlite
from sqlalchemy.pool import QueuePool

from oah.adapters.sql.db.constant import Rows, Statement, Values
from oah.adapters.sql.db.database import Database, MarkedOwners, RunSignal, commit_or_raise
from oah.adapters.sql.db.decoding import load_json_or_text
from oah.adapters.sql.db.errors import translate_sql_error, translate_sql_errors
from oah.adapters.sql.sqlite.connections import (
    BUSY_SECONDS,
    begin_immediate,
    check_file_system,
    check_library,
    create_parent_directory,
    database_path,
    open_connection,
    purge_files,
)
from oah.adapters.sql.sqlite.execution import SqliteExecution
from oah.adapters.sql.sqlite.outbox import SqliteOutbox
from oah.adapters.sql.sqlite.submit import SqliteSubmit
from oah.errors import Unavailable
from oah.files import locks

DIALECT = sqlite.dialect(paramstyle="named")
MARK = """
UPDATE session_owners SET seen_at = now_us() WHERE session_id = ? AND claim_token = ? AND worker_id = ?
"""
SIGNALS = """
SELECT r.session_id, r.id, r.attempt, r.claim_token, r.cancel_requested_at IS NOT NULL, r.stop_reason,
  r.cancel_requested_by, CASE WHEN r.status = 'waiting_tool' THEN 0 ELSE now_us() - o.heard_at END
FROM runs r LEFT JOIN session_owners o ON o.session_id = r.session_id
WHERE r.session_id = ? AND r.status IN ('running', 'waiting_tool') AND r.claim_token = ?
  AND (r.cancel_requested_at IS NOT NULL OR r.status = 'waiting_tool' OR o.heard_at IS NOT NULL)
"""


class SqliteStatements(SqliteSubmit, SqliteExecution, SqliteOutbox):
    """Runs the hot-path SQL statements on one SQLite cursor. Implements `Statements`."""

    def __init__(self, cursor: sqlite3.Cursor) -> None:
        self._cursor = cursor

    def execute_many(self, statement: Statement, batch: Sequence[Values]) -> Rows:
        rows = []
        for values in statement.combine(DIALECT, batch):
            compiled = statement.compile(DIALECT, values)
            rows += compiled.name_columns(self._cursor.execute(compiled.text, compiled.encode(values)))
        return lambda: rows


class SqliteDatabase(Database):
    """A SQLite database in a local file."""

    dialect = "sqlite"
    part = 0

    def __init__(self, url: str, *, pool: int = 8) -> None:
        self.url = url
        self.path = database_path(url)
        check_library()
        check_file_system(self.path)
        create_parent_directory(self.path)
        self._writer = create_engine(
            "sqlite+pysqlite://",
            creator=lambda: open_connection(self.path),
            json_deserializer=load_json_or_text,
            poolclass=QueuePool,
            pool_size=1,
            max_overflow=0,
            pool_timeout=BUSY_SECONDS,
        )
        event.listen(self._writer, "begin", _begin)
        self._readers = create_engine(
            "sqlite+pysqlite://",
            creator=lambda: open_connection(self.path, read_only=True),
            json_deserializer=load_json_or_text,
            poolclass=QueuePool,
            pool_size=pool,
            max_overflow=0,
            pool_timeout=BUSY_SECONDS,
        )
        event.listen(self._readers, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
        self._mark_lock = threading.Lock()
        self._mark_connection: sqlite3.Connection | None = None

    @contextmanager
    def hot(self) -> Generator[SqliteStatements]:
        """Open a write transaction on the writer's raw connection."""
        with translate_sql_errors():
            proxied = self._writer.raw_connection()
        connection = proxied.driver_connection
        assert isinstance(connection, sqlite3.Connection)  # created by open_connection
        try:
            begin_immediate(connection)
            yield SqliteStatements(connection.cursor())
            commit_or_raise(lambda: connection.execute("COMMIT"), lambda: not connection.in_transaction)
        except BaseException as error:
            with suppress(sqlite3.Error):
                if connection.in_transaction:
                    connection.execute("ROLLBACK")
            mapped = translate_sql_error(error)
            if mapped is error:
                raise
            raise mapped from error
        finally:
            proxied.close()

    @contextmanager
    def write(self) -> Generator[Connection]:
        """Open a SQLAlchemy Core transaction on the writer connection."""
        with translate_sql_errors(), self._writer.connect() as connection:
            connection.begin()
            driver: Any = connection.connection.driver_connection
            yield connection
            commit_or_raise(connection.commit, lambda: not driver.in_transaction)

    @contextmanager
    def read(self) -> Generator[Connection]:
        """Open a read snapshot that does not block the writer."""
        with translate_sql_errors(), self._readers.connect() as connection:
            yield connection

    @contextmanager
    def lookup(self) -> Generator[SqliteStatements]:
        """Provide the hot-path queries on a reader's connection."""
        with translate_sql_errors(), closing(self._readers.raw_connection()) as proxied:
            connection = proxied.driver_connection
            assert isinstance(connection, sqlite3.Connection)  # created by open_connection
            with closing(connection.cursor()) as cursor:  # An unfinished query would keep its snapshot.
                yield SqliteStatements(cursor)

    def statements(self, connection: Connection) -> SqliteStatements:
        """Return the hot-path statements bound to the connection's transaction."""
        driver = connection.connection.driver_connection
        assert isinstance(driver, sqlite3.Connection)  # created by open_connection
        if not connection.in_transaction():
            connection.begin()  # Raw statements do not begin one, and each would see its own snapshot.
        return SqliteStatements(driver.cursor())

    def prefer_index_scans(self, connection: Connection) -> None:
        """Do nothing; SQLite already prefers indexes."""

    def mark(self, worker: str, table: Sequence[tuple[str, str]], *, timeout: timedelta) -> MarkedOwners:
        """Refresh owner rows on a dedicated connection, bypassing this process's queue for the writer."""
        deadline = time.monotonic() + timeout.total_seconds()
        if not self._mark_lock.acquire(timeout=timeout.total_seconds()):
            raise Unavailable("the database connection for lease renewal is busy")
        try:
            with translate_sql_errors():
                if self._mark_connection is None:
                    self._mark_connection = open_connection(self.path)
                return _mark_owners(self._mark_connection, worker, table, deadline)
        except BaseException:
            self._close_mark_connection()
            raise
        finally:
            self._mark_lock.release()

    def _close_mark_connection(self) -> None:
        if self._mark_connection is not None:
            self._mark_connection.close()
        self._mark_connection = None

    @contextmanager
    def migration_transaction(self) -> Generator[Connection]:
        """Open a migration transaction under a file lock, so that processes starting together wait for the schema."""
        lock = self.path.with_name(self.path.name + ".migrate")
        try:
            handle = lock.open("a")
        except OSError as error:
            raise Unavailable(f"cannot open {lock}: {error.strerror}") from error
        with handle:
            locks.lock(handle)
            with self.write() as connection:
                yield connection

    def purge_deleted_rows(self, tables: Sequence[str], timeout: timedelta) -> str | None:
        """Remove deleted rows from the free pages and from the write-ahead log."""
        with translate_sql_errors():
            return purge_files(self.path, timeout.total_seconds())

    def describe(self) -> dict[str, str]:
        """Return the SQLite version, durability settings and file path."""
        with self.read() as connection:
            journal = str(connection.exec_driver_sql("PRAGMA journal_mode").scalar())
            synchronous = str(connection.exec_driver_sql("PRAGMA synchronous").scalar())
        return {
            "dialect": self.dialect,
            "server_version": sqlite3.sqlite_version,
            "journal_mode": journal,
            "synchronous": {"2": "FULL", "3": "EXTRA"}.get(synchronous, synchronous),
            "path": str(self.path),
        }

    def close(self) -> None:
        """Close every connection."""
        with self._mark_lock:
            self._close_mark_connection()
        self._readers.dispose()
        self._writer.dispose()


def _begin(connection: Connection) -> None:
    driver: Any = connection.connection.driver_connection
    begin_immediate(driver)


def _mark_owners(
    connection: sqlite3.Connection, worker: str, table: Sequence[tuple[str, str]], deadline: float
) -> MarkedOwners:
    begin_immediate(connection, max(0.0, deadline - time.monotonic()))
    try:
        marked = {s for s, t in table if connection.execute(MARK, (s, t, worker)).rowcount}
        signals = [RunSignal._make(row) for s, t in table for row in connection.execute(SIGNALS, (s, t))]
        connection.execute("COMMIT")
    except BaseException:
        if connection.in_transaction:
            connection.execute("ROLLBACK")
        raise
    return MarkedOwners(marked, signals)

"""Record transaction durations and error counts for any database dialect."""

import time
from collections.abc import Generator, Sequence
from contextlib import AbstractContextManager, contextmanager
from datetime import timedelta

from sqlalchemy import Connection

from oah.adapters.sql.db.database import Database, MarkedOwners
from oah.adapters.sql.db.statements import Statements
from oah.errors import Broken, InDoubt, Unavailable
from oah.ports.telemetry import Telemetry


class InstrumentedDatabase(Database):
    """Database wrapper that records metrics. Request errors such as conflicts and invalid input are not counted."""

    def __init__(self, database: Database, telemetry: Telemetry) -> None:
        self._database = database
        self._telemetry = telemetry
        self.dialect, self.url, self.part = database.dialect, database.url, database.part

    def hot(self) -> AbstractContextManager[Statements]:
        """Open a hot-path transaction, timed with the label `hot`."""
        return self._timed("hot", self._database.hot())

    def lookup(self) -> AbstractContextManager[Statements]:
        """Provide the hot-path queries, timed with the label `read`."""
        return self._timed("read", self._database.lookup())

    def stream(self) -> AbstractContextManager[Statements]:
        """Provide the queries of streams, timed with the label `read`."""
        return self._timed("read", self._database.stream())

    def write(self) -> AbstractContextManager[Connection]:
        """Open a write transaction, timed with the label `write`."""
        return self._timed("write", self._database.write())

    def read(self) -> AbstractContextManager[Connection]:
        """Open a read transaction, timed with the label `read`."""
        return self._timed("read", self._database.read())

    def statements(self, connection: Connection) -> Statements:
        """Return the hot-path statements. The enclosing transaction is already timed."""
        return self._database.statements(connection)

    def prefer_index_scans(self, connection: Connection) -> None:
        """Prefer index scans for the rest of the transaction."""
        self._database.prefer_index_scans(connection)

    def mark(self, worker: str, table: Sequence[tuple[str, str]], *, timeout: timedelta) -> MarkedOwners:
        """Refresh owner rows, timed with the label `mark`."""
        with self._measure("mark"):
            return self._database.mark(worker, table, timeout=timeout)

    def build_indexes(self) -> bool:
        """Build the missing lookup indexes without blocking writes, and return whether all exist now."""
        return self._database.build_indexes()

    def migration_transaction(self) -> AbstractContextManager[Connection]:
        """Open a migration transaction, which is not timed."""
        return self._database.migration_transaction()

    def purge_deleted_rows(self, tables: Sequence[str], timeout: timedelta) -> str | None:
        return self._database.purge_deleted_rows(tables, timeout)

    def describe(self) -> dict[str, str]:
        """Return the wrapped database's diagnostics."""
        return self._database.describe()

    def close(self) -> None:
        """Close every connection."""
        self._database.close()

    @contextmanager
    def _timed[T](self, work: str, transaction: AbstractContextManager[T]) -> Generator[T]:
        with self._measure(work), transaction as handle:
            yield handle

    @contextmanager
    def _measure(self, work: str) -> Generator[None]:
        started_at = time.monotonic()
        try:
            yield
        except InDoubt:
            self._telemetry.count("oah_sql_errors_total", kind="in_doubt")
            raise
        except Unavailable:
            self._telemetry.count("oah_sql_errors_total", kind="unavailable")
            raise
        except Broken:
            self._telemetry.count("oah_sql_errors_total", kind="broken")
            raise
        finally:
            self._telemetry.observe("oah_sql_seconds", time.monotonic() - started_at, work=work)

"""The interface that each SQL dialect provides to the repositories.

`hot` runs constant statements, which are prepared and batched. `write` and `read` run any SQLAlchemy Core statement.
Each opens one transaction, which commits when the block ends and rolls back if it raises. Driver exceptions are
translated to OAH errors. A connection failure during COMMIT raises `InDoubt`.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from datetime import timedelta
from typing import Any, NamedTuple

from sqlalchemy import Connection

from oah.adapters.sql.db.errors import translate_sql_error
from oah.adapters.sql.db.statements import Statements
from oah.errors import InDoubt


class RunSignal(NamedTuple):
    """Whether an active run has been asked to stop, and how long it has reported no activity."""

    session: str
    run: str
    attempt: int
    token: str
    stop: bool
    reason: str | None
    by: str | None
    idle_us: int | None
    """Microseconds since the run last reported activity, or 0 while it is waiting."""


class MarkedOwners(NamedTuple):
    """Result of a liveness mark.

    Attributes:
        sessions: Sessions whose owner rows were updated.
        signals: Stop requests and activity of the active runs.
        unread: Sessions that could not be checked because another transaction held a row lock.
    """

    sessions: set[str]
    signals: list[RunSignal]
    unread: frozenset[str] = frozenset()


class Database(ABC):
    """Thread-safe access to one database."""

    dialect: str
    url: str
    part: int
    """Shard of the workspace counters that this process updates."""

    @abstractmethod
    def hot(self) -> AbstractContextManager[Statements]:
        """Open a write transaction for the hot-path statements."""

    @abstractmethod
    def lookup(self) -> AbstractContextManager[Statements]:
        """Provide the hot-path statements that only read. Each may see a different snapshot."""

    def stream(self) -> AbstractContextManager[Statements]:
        """Provide the same read-only statements as `lookup`, for event streams.

        Their connections are not needed by submits, dispatch or lease renewals, so a stream cannot delay that work.
        """
        return self.lookup()

    @abstractmethod
    def write(self) -> AbstractContextManager[Connection]:
        """Open a write transaction."""

    @abstractmethod
    def read(self) -> AbstractContextManager[Connection]:
        """Open a transaction for reading only."""

    @abstractmethod
    def statements(self, connection: Connection) -> Statements:
        """Return the hot-path statements bound to the connection's transaction."""

    @abstractmethod
    def prefer_index_scans(self, connection: Connection) -> None:
        """Prefer index scans for the rest of the transaction, since statistics on queue tables go stale quickly."""

    @abstractmethod
    def mark(self, worker: str, table: Sequence[tuple[str, str]], *, timeout: timedelta) -> MarkedOwners:
        """Refresh the owner rows that match the (session, token) pairs, on a dedicated connection within `timeout`."""

    @abstractmethod
    def migration_transaction(self) -> AbstractContextManager[Connection]:
        """Open a write transaction with the cross-process migration lock and no statement timeout."""

    def build_indexes(self) -> bool:
        """Build the indexes that no migration creates, and return whether all exist now. Only PostgreSQL has any."""
        return True

    @abstractmethod
    def purge_deleted_rows(self, tables: Sequence[str], timeout: timedelta) -> str | None:
        """Remove the database's own copies of the rows deleted from `tables`. See `ErasureStore.purge_deleted_rows`."""

    @abstractmethod
    def describe(self) -> dict[str, str]:
        """Return the version and durability settings for diagnostics."""

    @abstractmethod
    def close(self) -> None:
        """Close every connection."""


def commit_or_raise(commit: Callable[[], Any], broken: Callable[[], bool]) -> None:
    """Commit, raising `InDoubt` if the connection fails and the outcome is unknown."""
    try:
        commit()
    except Exception as error:
        if broken():
            raise InDoubt(f"the connection broke at COMMIT: {error}") from error
        raise translate_sql_error(error) from error

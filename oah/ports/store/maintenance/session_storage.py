"""Store interface for finding the sessions that take up storage, and for closing idle ones."""

from collections.abc import Iterator, Sequence
from datetime import timedelta
from typing import Protocol

from oah.core.model.ids import WorkspaceId
from oah.core.model.sessions.session import Session
from oah.core.policy.maintenance.idle_sessions import IdleSession, Verdict
from oah.core.policy.storage.ownership import Deployment


class SessionStorageStore(Protocol):
    """Finds the sessions that take up storage, and closes idle ones.

    Methods raise Unavailable. No connection is held while a caller consumes an iterator.
    """

    def read_deployment(self) -> Deployment:
        """Return the identity of the database."""
        ...

    def record_restore(self) -> None:
        """Record that the database has just been restored from a backup."""
        ...

    def read_newest_sessions(self, limit: int) -> Iterator[Session]:
        """Yield the `limit` sessions that were created last."""
        ...

    def read_sessions(self, session_ids: Sequence[str]) -> Iterator[Session]:
        """Yield those of the sessions that exist."""
        ...

    def read_usable_sessions(self, closed_within: timedelta | None) -> Iterator[Session]:
        """Yield the sessions with a home that are open, or were closed within that time. None sets no limit."""
        ...

    def find_without_files(self, session_ids: Sequence[str], age: timedelta) -> Iterator[str]:
        """Yield the sessions that do not exist, or were closed more than `age` ago and have never recorded a save."""
        ...

    def find_unknown_sessions(self, session_ids: Sequence[str]) -> Iterator[str]:
        """Yield the sessions that do not exist."""
        ...

    def find_unknown_runs(self, run_ids: Sequence[str]) -> Iterator[str]:
        """Yield the runs that do not exist."""
        ...

    def find_completed_snapshot(self, session_id: str) -> str | None:
        """Return the key of the snapshot that a session's last completed run has left."""
        ...

    def read_idle_limits(self) -> dict[WorkspaceId, timedelta]:
        """Return the idle time after which a session closes, for the workspaces that set one."""
        ...

    def find_idle(
        self, age: timedelta, workspace_id: WorkspaceId | None, *, with_kept: bool = True, only_routes: bool = False
    ) -> Iterator[IdleSession]:
        """Yield the open sessions that are older than `age`, and had no run or reopening during that time.

        One query reads all sessions for which `remember` has stored a verdict. Without `with_kept`, such a session is
        left out if it holds work, is paused or is automated. `only_routes` selects the event bus's sessions.
        """
        ...

    def remember(self, idle: IdleSession, verdict: Verdict) -> None:
        """Record whether an idle session holds work. `find_idle` returns this verdict until the session changes."""
        ...

    def close_unchanged(self, idle: IdleSession) -> bool:
        """Close a session unless it has changed since it was found. Return whether it was closed."""
        ...

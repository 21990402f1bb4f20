"""Store interface for finding the sessions that take up storage, and for closing idle ones."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import timedelta
from typing import Protocol

from oah.core.model.ids import WorkspaceId
from oah.core.model.session import Session
from oah.core.policy.maintenance.idle_sessions import IdleSession


class SessionStorageStore(Protocol):
    """Methods raise Unavailable. No connection is held while a caller consumes an iterator."""

    def read_sessions(self, session_ids: Sequence[str]) -> Iterator[Session]:
        """Yield those of the sessions that exist."""
        ...

    def read_open_sessions(self) -> Iterator[Session]:
        """Yield all open sessions."""
        ...

    def find_idle(self, age: timedelta, workspace_id: WorkspaceId | None) -> Iterator[IdleSession]:
        """Yield the open sessions that are older than `age`, and had no run or reopening during that time."""
        ...

    def close_unchanged(self, idle: IdleSession) -> bool:
        """Close a session unless it has changed since it was found. Return whether it was closed."""
        ...

"""Allow one writer per terminal, for the lifetime of its connection.

Another writer must request a takeover explicitly, and both are notified.
"""

import threading
from dataclasses import dataclass, field

from oah.core.model.ids import SessionId


@dataclass(frozen=True, slots=True, eq=False)
class WriteLease:
    """A terminal write lease. Compared by identity, because one user may connect twice."""

    by: str
    lost: threading.Event = field(default_factory=threading.Event)
    """Set when another writer takes over."""
    taken_by: list[str] = field(default_factory=list)
    before: str | None = None
    """The writer that this one replaced."""


class WriteLeases:
    """Thread-safe write leases by session. `version` increases with every change."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._by_session: dict[SessionId, WriteLease] = {}
        self.version = 0

    def get_holder(self, session_id: SessionId) -> str | None:
        """Return the name of the current writer, if any."""
        with self._lock:
            writer = self._by_session.get(session_id)
            return None if writer is None else writer.by

    def acquire(self, session_id: SessionId, by: str, *, takeover: bool) -> WriteLease | None:
        """Acquire the write lease. Return None if it is held and `takeover` is false."""
        with self._lock:
            before = self._by_session.get(session_id)
            if before is not None and not takeover:
                return None
            writer = self._by_session[session_id] = WriteLease(by, before=None if before is None else before.by)
            self.version += 1
            if before is not None:
                before.taken_by.append(by)
                before.lost.set()
            return writer

    def release(self, session_id: SessionId, writer: WriteLease) -> bool:
        """Release the lease and return whether this writer still held it. Idempotent."""
        with self._lock:
            if self._by_session.get(session_id) is not writer:
                return False
            del self._by_session[session_id]
            self.version += 1
            return True

    def __len__(self) -> int:
        with self._lock:
            return len(self._by_session)

"""Remember the one session that a single-use worker may serve, across restarts of its container."""

from __future__ import annotations

import threading
from collections.abc import Callable
from pathlib import Path

from oah.core.model.ids import SessionId
from oah.core.model.worker import WorkerUse


class SoleSession:
    """Thread-safe stage of a single-use worker. `directory` must last exactly as long as the pod.

    Attributes:
        id: The session, or None while the worker is fresh.
    """

    def __init__(self, directory: Path) -> None:
        self._record = directory / "sole-session"
        self._spent_record = directory / "sole-session.spent"
        self._lock = threading.Lock()
        self.id: SessionId | None = None
        self.use = WorkerUse.FRESH
        if self._spent_record.exists():
            self.use = WorkerUse.SPENT
        elif self._record.exists():
            self.id = SessionId(self._record.read_text(encoding="utf-8"))
            self.use = WorkerUse.SERVING

    def admits(self, session_id: SessionId) -> bool:
        """Return whether a session may start. Call it only once the session is in the lease table."""
        with self._lock:
            return self.use is not WorkerUse.SPENT and self.id in (None, session_id)

    def bind(self, session_id: SessionId) -> None:
        """Record an admitted session, before any of its files or processes exist. Raises OSError."""
        with self._lock:
            if self.id is None:
                self._record.write_text(session_id, encoding="utf-8")
                self.id = session_id
            self.use = WorkerUse.SERVING

    def advance(self, use: WorkerUse, *, is_current: Callable[[], bool] = lambda: True) -> None:
        """Enter a stage, unless `is_current` finds that the session was claimed since it was chosen. Raises OSError."""
        with self._lock:
            if not is_current():
                return
            if use is WorkerUse.SPENT:
                self._record.rename(self._spent_record)  # This needs no space on a full disk.
            self.use = use

"""Publish best-effort event notifications to Redis from a background thread.

The thread also pops started runs from their sessions' hint lists. Batching both saves the claimer and settler a round
trip. A lost notification delays an event stream until its next SQL poll.
"""

from __future__ import annotations

import threading
from collections.abc import Iterable

from oah.core.model.ids import SessionId
from oah.errors import LeaseError, Unavailable
from oah.runtime.component import ThreadComponent
from oah.worker.context import WorkerContext


class Notifier(ThreadComponent):
    """Thread-safe batcher for Redis notifications."""

    def __init__(self, context: WorkerContext) -> None:
        super().__init__("teller")
        self._context = context
        self._lock = threading.Lock()
        self._wakeup = threading.Event()
        self._started_sessions: list[SessionId] = []
        self._pending_events: dict[SessionId, int] = {}

    def notify_started(self, hints: Iterable[tuple[SessionId, int]]) -> None:
        """Queue an event notification and a hint list pop for each started run."""
        hints = list(hints)
        with self._lock:
            self._started_sessions.extend(session_id for session_id, _ in hints)
        self.notify_events(hints)

    def notify_events(self, hints: Iterable[tuple[SessionId, int]]) -> None:
        """Queue notifications that events up to these numbers are committed."""
        with self._lock:
            for session_id, number in hints:
                self._pending_events[session_id] = max(number, self._pending_events.get(session_id, 0))
        self._wakeup.set()

    def interrupt(self) -> None:
        """Unblock the thread so that it can stop."""
        self._wakeup.set()

    def run(self) -> None:
        """Publish until stopped, then flush once more."""
        self.mark_started()
        while not self.stopping.is_set():
            self._wakeup.wait()
            self._wakeup.clear()
            self._flush()
        self._flush()

    def _flush(self) -> None:
        with self._lock:
            started_sessions, self._started_sessions = self._started_sessions, []
            hints, self._pending_events = self._pending_events, {}
        broker = self._context.broker
        try:
            if hints:
                broker.publish_event_hints(list(hints.items()))
            if started_sessions:
                broker.pop_run_hints(self._context.epochs.current(), started_sessions)
        except (Unavailable, LeaseError):
            self._context.telemetry.count("oah_redis_errors_total", kind="other")

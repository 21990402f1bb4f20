"""Let request threads wait for a session event from the tailer without polling."""

import threading
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from datetime import timedelta

from oah.core.model.ids import SessionId
from oah.core.model.runs.event import Event


class EventWaiter:
    """One thread's wait for a matching event."""

    def __init__(self, session_id: SessionId, wanted: Callable[[Event], bool]) -> None:
        self.session_id = session_id
        self.predicate = wanted
        self._notified = threading.Event()

    def notify(self) -> None:
        """Wake the waiting thread."""
        self._notified.set()

    def wait(self, timeout: timedelta) -> bool:
        """Return whether the waiter was notified before the timeout."""
        return self._notified.wait(timeout.total_seconds())


class EventWaiters:
    """Thread-safe registry of the process's event waiters."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._waiters: set[EventWaiter] = set()

    @contextmanager
    def register(self, session_id: SessionId, wanted: Callable[[Event], bool]) -> Generator[EventWaiter]:
        """Register a waiter for the duration of the block."""
        waiter = EventWaiter(session_id, wanted)
        with self._lock:
            self._waiters.add(waiter)
        try:
            yield waiter
        finally:
            with self._lock:
                self._waiters.discard(waiter)

    def notify(self, events: Sequence[Event]) -> None:
        """Wake the waiters that match any of the events. Called from the tailer thread."""
        with self._lock:
            waiters = list(self._waiters)
        for waiter in waiters:
            if any(event.session_id == waiter.session_id and waiter.predicate(event) for event in events):
                waiter.notify()

    def release(self) -> None:
        """Wake all waiters at shutdown."""
        with self._lock:
            for waiter in self._waiters:
                waiter.notify()

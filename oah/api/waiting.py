"""Request threads that wait for one event of a session: they hear of it from the tailer, nobody polls for them."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import timedelta

from oah.core.model.event import Event
from oah.core.model.ids import SessionId


class EventWaiter:
    """One thread's wait."""

    def __init__(self, session_id: SessionId, wanted: Callable[[Event], bool]) -> None:
        self.session_id = session_id
        self.predicate = wanted
        self._notified = threading.Event()

    def notify(self) -> None:
        """It is there."""
        self._notified.set()

    def wait(self, timeout: timedelta) -> bool:
        """Whether it came in time."""
        return self._notified.wait(timeout.total_seconds())


class EventWaiters:
    """All of the process. Thread safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._waiters: set[EventWaiter] = set()

    @contextmanager
    def register(self, session_id: SessionId, wanted: Callable[[Event], bool]) -> Iterator[EventWaiter]:
        """A waiter that hears of events from now on."""
        waiter = EventWaiter(session_id, wanted)
        with self._lock:
            self._waiters.add(waiter)
        try:
            yield waiter
        finally:
            with self._lock:
                self._waiters.discard(waiter)

    def notify(self, events: Sequence[Event]) -> None:
        """From the tailer's thread."""
        with self._lock:
            waiters = list(self._waiters)
        for waiter in waiters:
            if any(event.session_id == waiter.session_id and waiter.predicate(event) for event in events):
                waiter.notify()

    def release(self) -> None:
        """The process ends: nobody waits any longer."""
        with self._lock:
            for waiter in self._waiters:
                waiter.notify()

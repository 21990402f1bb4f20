"""Read new events once for all streams in the process.

A *hint* is a best-effort pub/sub message with a session ID and the number of its newest event. A hint triggers an
immediate SQL query, and a poll every second covers lost hints. An idle stream costs one index probe per second and no
thread.
"""

import threading
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from datetime import timedelta
from itertools import islice

from oah.core.model.ids import SessionId
from oah.core.model.runs.event import Event
from oah.errors import LeaseError, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock
from oah.ports.store.protocol import EventStore
from oah.runtime.component import ThreadComponent

POLL_INTERVAL = timedelta(seconds=1)
WAKEUP_SESSION_ID = SessionId("-")
EVENTS_PER_QUERY = 1_000
SESSIONS_PER_QUERY = 2_000
"""The most sessions whose events one query reads.

Each session uses two bind parameters, so this is well below the limit of either database.
"""

Deliver = Callable[[Sequence[Event]], None]


class EventTailer(ThreadComponent):
    """Background thread that delivers the events of watched sessions in order."""

    def __init__(
        self,
        store: EventStore,
        broker: Broker,
        clock: Clock,
        deliver: Deliver,
        on_hints: Callable[[Collection[SessionId]], None],
    ) -> None:
        super().__init__("api-tailer")
        self._store = store
        self._broker = broker
        self._clock = clock
        self._deliver = deliver
        self._on_hints = on_hints
        self._lock = threading.Lock()
        self._cursors: dict[SessionId, int] = {}
        self._readers: Counter[SessionId] = Counter()
        self._recent_hints: list[dict[SessionId, int]] = [{}]
        """Hints from the current and the previous poll interval."""

    def tail(self, session_id: SessionId, position: int) -> int:
        """Watch a session and return the event number after which delivery starts.

        That number is `position` unless the session is already watched. Pair each call with `unwatch`.
        """
        with self._lock:
            self._readers[session_id] += 1
            return self._cursors.setdefault(session_id, position)

    def last_hint(self, session_id: SessionId) -> int:
        """Return the event number in the session's latest hint, or 0 if there was none recently."""
        return max(hints.get(session_id, 0) for hints in self._recent_hints)

    def unwatch(self, session_id: SessionId) -> None:
        """Remove one reader, and stop polling the session if it was the last."""
        with self._lock:
            self._readers[session_id] -= 1
            if self._readers[session_id] <= 0:
                self._readers.pop(session_id)
                self._cursors.pop(session_id, None)

    def interrupt(self) -> None:
        """Wake the thread from its wait on Redis, by publishing a notification that refers to no event."""
        with suppress(Unavailable, LeaseError):
            self._broker.publish_event_hints([(WAKEUP_SESSION_ID, 0)])

    def run(self) -> None:
        """Deliver events until stopped. An outage of SQL or Redis only delays them."""
        self.mark_started()
        last = self._clock.monotonic()
        while not self.stopping.is_set():
            hints = dict(self._wait_for_hints())
            self._remember(hints)
            self._on_hints(hints)
            now = self._clock.monotonic()
            poll_all = now - last >= POLL_INTERVAL.total_seconds()
            if poll_all:
                last = now
                self._recent_hints = [{}, self._recent_hints[0]]
            self._read(None if poll_all else hints)

    def _remember(self, hints: dict[SessionId, int]) -> None:
        """Keep each session's highest event number, because hints from different processes can arrive out of order."""
        current = self._recent_hints[0]
        for session_id, number in hints.items():
            current[session_id] = max(number, current.get(session_id, 0))

    def _wait_for_hints(self) -> list[tuple[SessionId, int]]:
        try:
            return self._broker.receive_event_hints(timeout=POLL_INTERVAL)
        except Unavailable, LeaseError:
            self.stopping.wait(POLL_INTERVAL.total_seconds())
            return []

    def _read(self, hinted: dict[SessionId, int] | None) -> None:
        pending = self._select_cursors(hinted)
        while pending and not self.stopping.is_set():
            part = dict(islice(pending.items(), SESSIONS_PER_QUERY))
            for session_id in part:
                del pending[session_id]
            try:
                pending |= self._read_batch(part)
            except Unavailable:
                return

    def _read_batch(self, cursors: dict[SessionId, int]) -> dict[SessionId, int]:
        """Deliver the results of one query and return the cursors of sessions that may have more events."""
        events = self._store.list_events_since(cursors, limit=EVENTS_PER_QUERY)
        if not events:
            return {}
        self._advance(events)
        self._deliver(events)
        share = max(1, EVENTS_PER_QUERY // len(cursors))
        counts = Counter(event.session_id for event in events)
        full = [session_id for session_id, count in counts.items() if count >= share or len(events) >= EVENTS_PER_QUERY]
        with self._lock:
            return {session_id: self._cursors[session_id] for session_id in full if session_id in self._cursors}

    def _select_cursors(self, hinted: dict[SessionId, int] | None) -> dict[SessionId, int]:
        with self._lock:
            if hinted is None:
                return dict(self._cursors)
            return {
                session_id: self._cursors[session_id]
                for session_id, number in hinted.items()
                if self._cursors.get(session_id, number) < number
            }

    def _advance(self, events: Sequence[Event]) -> None:
        with self._lock:
            for event in events:
                cursor = self._cursors.get(event.session_id)
                if cursor is not None and event.number > cursor:
                    self._cursors[event.session_id] = event.number

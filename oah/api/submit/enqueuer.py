"""Enqueue committed runs in the background, so that submit responses never wait for Redis.

Enqueueing is best effort. If the broker is unavailable, slow or full, pending runs are dropped here and the relay later
finds them in SQL. Enqueued runs are marked in SQL in batches, after one second or when the batch is full. Starting a
run also marks it.
"""

import logging
import math
import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import timedelta

from oah.core.model.ids import EpochId, RunId, SessionId
from oah.errors import LeaseError, OahError, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock
from oah.ports.store.protocol import AcceptedRun
from oah.ports.store.store import Store
from oah.runtime.component import ThreadComponent
from oah.services.runs.submit import enqueue_accepted

log = logging.getLogger(__name__)

BATCH_SIZE = 500
MAX_PENDING = 20_000
FLUSH_AFTER = timedelta(seconds=1)
"""Half the age at which the relay enqueues an unmarked run again."""
HINT_DELAY_SECONDS = 0.02
"""How long the hints for `run.queued` events are gathered. Every published message wakes every API process."""


class Enqueuer(ThreadComponent):
    """Background thread that enqueues committed runs in the broker."""

    def __init__(self, store: Store, broker: Broker, clock: Clock, epoch: Callable[[], EpochId | None]) -> None:
        super().__init__("api-enqueuer")
        self._store = store
        self._broker = broker
        self._clock = clock
        self._epoch = epoch
        self._last_epoch: EpochId | None = None
        """Epoch of the last successful enqueue, which lets this thread follow epoch changes by itself."""
        self._changed = threading.Condition()
        self._pending: deque[AcceptedRun] = deque()
        self._unmarked: list[RunId] = []
        self._unmarked_epoch: EpochId | None = None
        self._unmarked_since = 0.0
        self._hints: list[tuple[SessionId, int]] = []
        self._hints_due_at = math.inf
        self.dropped = 0
        """Number of runs left to the relay because they could not be enqueued."""

    def put(self, accepted: Sequence[AcceptedRun]) -> None:
        """Add runs without blocking. On overflow, the oldest are left to the relay."""
        with self._changed:
            self._pending.extend(item for item in accepted if not item.replayed)
            while len(self._pending) > MAX_PENDING:
                self._pending.popleft()
                self.dropped += 1
            self._changed.notify()

    def interrupt(self) -> None:
        """Wake the thread so that it can flush and exit."""
        with self._changed:
            self._changed.notify()

    def run(self) -> None:
        """Enqueue and mark runs until stopped, then process one final batch."""
        self.mark_started()
        while not self.stopping.is_set():
            self._enqueue(self._take_batch())
            if self._clock.monotonic() >= self._hints_due_at:
                self._publish_hints()
            if len(self._unmarked) >= BATCH_SIZE or self._seconds_until_flush() <= 0:
                self._flush()
        self._enqueue(self._take_batch())
        self._publish_hints()
        self._flush()

    def _add_hints(self, hints: Sequence[tuple[SessionId, int]]) -> None:
        self._hints += hints
        self._hints_due_at = min(self._hints_due_at, self._clock.monotonic() + HINT_DELAY_SECONDS)

    def _publish_hints(self) -> None:
        hints, self._hints, self._hints_due_at = self._hints, [], math.inf
        with suppress(Unavailable, LeaseError):  # Event streams also poll SQL.
            self._broker.publish_event_hints(hints)

    def _take_batch(self) -> list[AcceptedRun]:
        with self._changed:
            if not self._pending and not self.stopping.is_set():
                due_in = min(self._seconds_until_flush(), self._hints_due_at - self._clock.monotonic())
                self._changed.wait(due_in if self._unmarked or self._hints else None)
            return [self._pending.popleft() for _ in range(min(BATCH_SIZE, len(self._pending)))]

    def _seconds_until_flush(self) -> float:
        if not self._unmarked:
            return FLUSH_AFTER.total_seconds()
        return max(0.0, self._unmarked_since + FLUSH_AFTER.total_seconds() - self._clock.monotonic())

    def _enqueue(self, batch: list[AcceptedRun]) -> None:
        if not batch:
            return
        try:
            epoch_id = enqueue_accepted(
                self._broker, self._store, self._last_epoch or self._epoch(), batch, publish=self._add_hints
            )
        except (Unavailable, LeaseError) as error:
            self._drop_pending(len(batch), error)
            return
        if epoch_id is None:
            return
        self._last_epoch = epoch_id
        if epoch_id != self._unmarked_epoch:
            self._flush()
        if not self._unmarked:
            self._unmarked_since = self._clock.monotonic()
        self._unmarked_epoch = epoch_id
        self._unmarked += [item.run.id for item in batch]

    def _drop_pending(self, count: int, error: OahError) -> None:
        with self._changed:
            self.dropped += count + len(self._pending)
            self._pending.clear()
        log.warning("could not enqueue %d runs in Redis; the relay will retry: %s", count, error.message)

    def _flush(self) -> None:
        run_ids, epoch_id = self._unmarked, self._unmarked_epoch
        self._unmarked = []
        if not run_ids or epoch_id is None:
            return
        try:
            self._store.submissions.mark_enqueued(run_ids, epoch_id)
        except Unavailable:
            return  # The relay enqueues unmarked runs again, which is harmless.

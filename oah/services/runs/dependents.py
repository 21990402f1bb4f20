"""Release or cancel the runs that wait for other runs. See `oah.core.policy.runs.predecessors`.

Every pass derives its decisions from SQL, so nothing happens where a run ends, and a lost pass loses nothing.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import timedelta
from itertools import batched

from oah.core.model.ids import EpochId, RunId, SessionId
from oah.ports.clock import Clock
from oah.ports.store.store import Store
from oah.services.dispatch.placement import SessionPlacement
from oah.services.runs.cancel import announce

_RUNS_PER_TRANSACTION = 100
_SHORTEST_PAUSE = timedelta(milliseconds=250)
_LONGEST_PAUSE = timedelta(seconds=30)
_PAUSE_RATIO = 75
"""The pause between two searches of all waiting runs is this many times as long as one search."""
_RECENT = timedelta(seconds=2)
"""The passes in such a pause search only the dependents of the runs that have ended within this time."""


@dataclass(slots=True)
class SettleDependents:
    """The leader's pass over the waiting dependents."""

    store: Store
    places: SessionPlacement
    clock: Clock
    _full_search_at: float = field(default=-math.inf, init=False)

    def __call__(self, epoch: EpochId, should_continue: Callable[[], bool] = lambda: True) -> timedelta | None:
        """Settle the decided dependents, and return the pause before the next pass, or None if no run waits.

        After `Unavailable` or `EpochMismatch`, the relay enqueues the runs that were released.
        """
        dependents = self.store.dependents
        if not dependents.has_waiting_dependents():
            return None
        decided = self._search()
        while decided:
            cancelled: list[RunId] = []
            for batch in batched(decided.items(), _RUNS_PER_TRANSACTION):
                if not should_continue():
                    return None
                cancelled += self._settle(epoch, dict(batch))
            decided = dependents.list_decided_dependents(of=cancelled) if cancelled else {}
        return _SHORTEST_PAUSE

    def _search(self) -> dict[RunId, SessionId]:
        """Return decided dependents. While many runs wait, most passes find only those of recent endings."""
        dependents = self.store.dependents
        started_at = self.clock.monotonic()
        if started_at < self._full_search_at:
            ended = dependents.list_ended_predecessors(_RECENT)
            return dependents.list_decided_dependents(of=ended) if ended else {}
        decided = dependents.list_decided_dependents()
        pause = _PAUSE_RATIO * (self.clock.monotonic() - started_at)
        self._full_search_at = started_at + min(pause, _LONGEST_PAUSE.total_seconds())
        return decided

    def _settle(self, epoch: EpochId, decided: dict[RunId, SessionId]) -> list[RunId]:
        """Settle one batch, update Redis and return the cancelled runs."""
        settled = self.store.dependents.settle_dependents(decided)
        announce(self.store, self.places.broker, epoch, settled.cancelled)
        if released := list(settled.released):
            self.places.put(epoch, self.store.queues.get_queued_sessions(list(settled.released.values()), epoch))
            self.places.mark_enqueued(epoch, released)
            self.places.broker.remove_due(epoch, released)  # A leader of release 0.12.0 adds such entries.
        return [reply.run.id for reply in settled.cancelled]

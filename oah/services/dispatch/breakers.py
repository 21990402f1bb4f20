"""Advance the circuit breakers, and copy their holds to Redis.

A worker's start applies the breakers too. The leader holds sessions before any claim, so that they add no workers.
"""

from __future__ import annotations

from collections.abc import Callable

from oah.core.model.ids import EpochId, SessionId
from oah.ports.store.dispatch.breakers import BreakerStore
from oah.services.dispatch.placement import SessionPlacement

BATCH_SIZE = 200


class AdvanceBreakers:
    """The leader's pass over the breakers. If Redis misses a change, reconciliation repairs it."""

    def __init__(self, store: BreakerStore, places: SessionPlacement, *, is_enabled: bool) -> None:
        self._store = store
        self._places = places
        self._is_enabled = is_enabled
        self._cursor: SessionId | None = None

    def __call__(self, epoch: EpochId, progress: Callable[[], bool] = lambda: True) -> None:
        """Run one pass. Raises `Unavailable` or `EpochMismatch`."""
        if not self._store.is_in_use():
            return
        self._store.advance_breakers(is_enabled=self._is_enabled)
        while progress():
            lifted = self._store.lift_holds(limit=BATCH_SIZE)
            self._places.follow_holds(epoch, lifted)
            if len(lifted) < BATCH_SIZE:
                break
        held, self._cursor = self._store.hold_sessions(after=self._cursor, limit=BATCH_SIZE)
        self._places.follow_holds(epoch, held)

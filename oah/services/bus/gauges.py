"""Report the backlog of the event bus as metrics."""

from __future__ import annotations

from datetime import timedelta

from oah.core.model.bus import OutboxState
from oah.ports.clock import Clock
from oah.ports.store.bus import BusStore
from oah.ports.telemetry import Telemetry
from oah.services.bus.pacing import IDLE

INTERVAL_SECONDS = 10


class BusGauges:
    """Counts unfinished messages. It runs with the relay's other steps and never wakes an idle relay."""

    def __init__(self, store: BusStore, clock: Clock, telemetry: Telemetry) -> None:
        self._store = store
        self._clock = clock
        self._telemetry = telemetry
        self._due_at = float("-inf")

    def step(self) -> timedelta:
        """Update the gauges if they are due."""
        if self._clock.monotonic() >= self._due_at:
            status = self._store.status(None, history=False)
            self._telemetry.gauge("oah_bus_open_requests", status.open_requests)
            self._telemetry.gauge("oah_bus_undelivered_messages", status.undelivered)
            self._telemetry.gauge("oah_bus_oldest_undelivered_seconds", status.oldest_undelivered_seconds)
            self._telemetry.gauge("oah_bus_dlq_messages", status.outbox[OutboxState.DLQ])
            self._due_at = self._clock.monotonic() + INTERVAL_SECONDS
        return IDLE

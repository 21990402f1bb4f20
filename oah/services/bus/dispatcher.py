"""Publish an outbox to the broker, and publish again what the broker has lost."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

from oah.errors import OahError
from oah.ports.bus import BusTransport
from oah.ports.clock import Clock
from oah.ports.store.bus import ClaimedBatch, Outbox
from oah.services.bus.pacing import IDLE, PROGRESSED, WAITING, WATCHING

log = logging.getLogger(__name__)

CONFIRM_INTERVAL_SECONDS = 1.0


@dataclass(frozen=True, slots=True)
class DispatchRules:
    """`delay` maps the number of failed attempts to the pause before the next one."""

    lease: timedelta
    max_retries: int
    delay: Callable[[int], timedelta]


class Dispatcher:
    """Sends one batch per stream and step. Any number of dispatchers may share an outbox."""

    def __init__(self, outbox: Outbox, transport: BusTransport, clock: Clock, rules: DispatchRules) -> None:
        self._outbox = outbox
        self._transport = transport
        self._clock = clock
        self._rules = rules
        self._confirm_at = float("-inf")
        self._unconfirmed = False

    def step(self) -> timedelta:
        """Confirm and send. Raises Unavailable if the database is."""
        if self._clock.monotonic() >= self._confirm_at:
            self._confirm()
            self._confirm_at = self._clock.monotonic() + CONFIRM_INTERVAL_SECONDS
        sent = [self._send(stream) for stream in self._outbox.pending_streams()]
        if sent:
            self._unconfirmed = True
            return PROGRESSED if any(sent) else WAITING
        return WATCHING if self._unconfirmed else IDLE

    def _confirm(self) -> None:
        unconfirmed = self._outbox.unconfirmed()
        self._unconfirmed = bool(unconfirmed)
        for stream, generation, position in unconfirmed:
            with suppress(OahError):  # The rows stay ACKED, so an outage uses up no attempts.
                state = self._transport.inspect(stream)
                if state.generation != generation or state.consumed >= position:
                    self._outbox.reconcile(stream, state)

    def _send(self, stream: str) -> bool:
        lease, max_attempts = self._rules.lease, self._rules.max_retries + 1
        try:
            state = self._transport.inspect(stream)
        except OahError as error:
            if batch := self._outbox.claim(stream, None, lease, max_attempts):
                self._record_failure(stream, batch, error)
            return batch is not None
        batch = self._outbox.claim(stream, state, lease, max_attempts)
        if batch is None:
            return False
        try:
            position = self._transport.publish(stream, state.generation, b"\n".join(batch.frames))
        except OahError as error:
            self._record_failure(stream, batch, error)
        else:
            self._outbox.mark_acked(batch, state.generation, position)
        return True

    def _record_failure(self, stream: str, batch: ClaimedBatch, error: OahError) -> None:
        def delay(attempts: int) -> timedelta | None:
            return self._rules.delay(attempts) if error.retryable and attempts <= self._rules.max_retries else None

        log.warning("cannot publish %d message(s) to bus stream %s: %s", len(batch.rows), stream, error)
        self._outbox.mark_failed(batch, error, delay)

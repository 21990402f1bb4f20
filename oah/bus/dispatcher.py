"""Publish an outbox's messages to the broker, and republish the messages that the broker has lost.

A dispatcher leases a batch of messages, using the database's clock. Only the holder of the latest lease token can
record the batch's result.

A stream's *generation* changes when the stream is recreated, or when the broker restarts or fails over. A message is
ACKED once the broker has accepted it. The sender keeps that message until the stream's consumer has read past it. If
the generation changes first, the sender publishes the kept messages again, ahead of newer ones.
"""

import logging
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

from oah.bus.brokers.transport import BusTransport
from oah.bus.pacing import IDLE, PROGRESSED, WAITING, WATCHING
from oah.bus.sql.outbox import SqlOutbox
from oah.bus.sql.records import ClaimedBatch
from oah.core.model.messaging.bus import OUTAGE_CODES
from oah.errors import OahError
from oah.ports.clock import Clock

log = logging.getLogger(__name__)

CONFIRM_INTERVAL_SECONDS = 1.0
OUTAGE_PAUSE = timedelta(seconds=1)


@dataclass(frozen=True, slots=True)
class DispatchRules:
    """The lease duration and the retry policy for publishing a batch.

    `delay` maps the number of failed attempts to the pause before the next attempt.
    """

    lease: timedelta
    max_retries: int
    delay: Callable[[int], timedelta]
    waits_for: Collection[str] = OUTAGE_CODES
    """Error codes for which a failed send is postponed without counting as an attempt."""


class Dispatcher:
    """Sends one batch per stream and step. Any number of dispatchers may share an outbox.

    `prepare` returns the frames to publish for a batch. Messages wait while their stream `is_suspended`.
    """

    def __init__(
        self,
        outbox: SqlOutbox,
        transport: BusTransport,
        clock: Clock,
        rules: DispatchRules,
        *,
        prepare: Callable[[ClaimedBatch], Sequence[bytes]] = lambda batch: batch.frames,
        is_suspended: Callable[[str], bool] = lambda _: False,
    ) -> None:
        self._prepare = prepare
        self._is_suspended = is_suspended
        self._paused_until: dict[str, float] = {}
        self._outbox = outbox
        self._transport = transport
        self._clock = clock
        self._rules = rules
        self._confirm_at = float("-inf")
        self._unconfirmed = False

    def step(self) -> timedelta:
        """Publish one batch to each stream that has pending messages, and return the pause before the next step.

        At most once per `CONFIRM_INTERVAL_SECONDS`, the step first checks whether published messages were consumed or
        lost. Raises `Unavailable` if the database cannot be reached.
        """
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
                if state.generation != generation or not state.is_unread(position):
                    self._outbox.reconcile(stream, state)

    def _send(self, stream: str) -> bool:
        if self._clock.monotonic() < self._paused_until.get(stream, float("-inf")):
            return False
        if self._is_suspended(stream):
            self._pause(stream, "the runtime's API key is no longer valid")
            return False
        return self._send_batch(stream)

    def _pause(self, stream: str, reason: str) -> None:
        if stream not in self._paused_until:
            log.warning("messages to bus stream %s are waiting: %s", stream, reason)
        self._paused_until[stream] = self._clock.monotonic() + OUTAGE_PAUSE.total_seconds()
        self._outbox.expire()

    def _send_batch(self, stream: str) -> bool:
        lease, max_attempts = self._rules.lease, self._rules.max_retries + 1
        try:
            state = self._transport.inspect(stream)
        except OahError as error:
            if error.code in self._rules.waits_for:
                self._pause(stream, error.message)
                return False
            if batch := self._outbox.claim(stream, None, lease, max_attempts):
                self._record_failure(stream, batch, error)
            return batch is not None
        batch = self._outbox.claim(stream, state, lease, max_attempts)
        if batch is None:
            return False
        entry = b"\n".join(self._prepare(batch))
        try:
            position = self._transport.publish(stream, state.generation, entry)
        except OahError as error:
            self._record_failure(stream, batch, error)
        else:
            self._outbox.mark_acked(batch, state.generation, position)
            self._paused_until.pop(stream, None)
        return True

    def _record_failure(self, stream: str, batch: ClaimedBatch, error: OahError) -> None:
        def delay(attempts: int) -> timedelta | None:
            return self._rules.delay(attempts) if error.retryable and attempts <= self._rules.max_retries else None

        if error.code in self._rules.waits_for:
            self._outbox.postpone(batch, error, OUTAGE_PAUSE)
            self._pause(stream, error.message)
            return
        log.warning("cannot publish %d message(s) to bus stream %s: %s", len(batch.rows), stream, error)
        self._outbox.mark_failed(batch, error, delay)

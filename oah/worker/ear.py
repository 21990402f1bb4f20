"""The ear: blocks on the worker's control list always, and on the wake lists of its lanes while slots are idle.

Tokens and ``look`` are hints; what they point at lies in SQL. Whatever is missed costs at most one time-out.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from datetime import timedelta

from oah.errors import LeaseError, Unavailable
from oah.ports.broker import WakeKind
from oah.runtime.component import ThreadComponent
from oah.worker.claimer import Claimer
from oah.worker.context import WorkerContext

log = logging.getLogger(__name__)

MAX_WAIT = timedelta(seconds=5)
"""One blocking call; then a claim looks whether a token was lost (source: dispatch.md, Ownership)."""

MIN_POLL_INTERVAL_SECONDS = 1.0
"""Seconds between two looks into SQL that a nudge of our own may have caused."""

MIN_WAIT = timedelta(milliseconds=50)


class DispatchListener(ThreadComponent):
    """A thread with a blocking connection of its own."""

    def __init__(self, context: WorkerContext, claimer: Claimer, *, look: Callable[[], None]) -> None:
        super().__init__("ear")
        self._context = context
        self._claimer = claimer
        self._on_control = look
        self._restart_requested = threading.Event()
        self._polled_at = 0.0
        self.skipping_lanes = False
        """Whether it listens to control only, because no slot is idle, or not to lanes that too few are idle for."""

    def resume_lanes(self) -> None:
        """A slot is idle again: listen for work as well (once per wait)."""
        if self.skipping_lanes:
            self.restart_wait()

    def restart_wait(self) -> None:
        """What is to be listened to has changed: begin the wait anew (once per wait)."""
        if self._restart_requested.is_set():
            return
        self._restart_requested.set()
        try:
            self._context.broker.notify_workers([self._context.worker_id])
        except Unavailable:
            log.debug("ear not nudged")

    def interrupt(self) -> None:
        """Let ``stop`` end the wait."""
        self.skipping_lanes = True
        self._restart_requested.clear()
        self.resume_lanes()

    def run(self) -> None:
        """Until ``stop``; errors of the broker pause it, never end it. Another epoch is the claim's business."""
        self.mark_started()
        self._claimer.notify_work()
        while not self.stopping.is_set():
            try:
                self._listen()
            except (Unavailable, LeaseError) as error:
                log.debug("ear: %s", error)
                self.stopping.wait(0.5)
                self._claimer.notify_work()

    def _listen(self) -> None:
        # Deaf is set before it is read again, so that a slot that frees in between is not missed.
        self._restart_requested.clear()
        self.skipping_lanes = True
        lanes = self._claimer.lanes()
        self.skipping_lanes = len(lanes) < len(self._context.all_lanes)
        kind = self._context.broker.wait(self._context.worker_id, lanes, timeout=self._timeout())
        if kind is WakeKind.WORK and not self._claimer.accepting:
            # It takes nothing since a moment ago: the token is somebody else's, who would not hear of the work before
            # the end of a wait.
            self._context.broker.wake(lanes)
        if self.stopping.is_set():
            return
        if kind is WakeKind.LOOK:
            self._handle_control()
        if kind is None and self._claimer.tick_stale:
            self._context.promote()
        self._claimer.notify_work()

    def _handle_control(self) -> None:
        """Our own nudges look like anybody's ``look``; under load they come with every batch, so they are bounded."""
        now = self._context.clock.monotonic()
        if self._restart_requested.is_set() and now - self._polled_at < MIN_POLL_INTERVAL_SECONDS:
            return
        self._polled_at = now
        self._on_control()

    def _timeout(self) -> timedelta:
        due = self._claimer.next_due
        # A token that went to a connection nobody reads costs one wait, which shall not be longer than a period.
        longest = min(MAX_WAIT, self._context.rules.period)
        if self._claimer.tick_stale:
            longest = min(longest, timedelta(seconds=2))
        return max(min(longest, due), MIN_WAIT) if due is not None else longest

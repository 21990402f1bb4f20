"""An operator's drain: nothing new, what runs finishes, and at the deadline becomes what was said.

The worker serves on meanwhile, so that a drain can be taken back until the worker is empty. Then it ends, and whoever
supervises it starts the next one; unless it was told to stay, or lives inside a process that has more to do.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Sequence
from datetime import timedelta

from oah.core.model.drain import AtDeadline, DrainOptions
from oah.worker.attempt import close_in_background
from oah.worker.context import WorkerContext
from oah.worker.work import Assignment

log = logging.getLogger(__name__)


class DrainController:
    """One pass is a call, from one thread; ``begin`` and ``end`` may come from another."""

    def __init__(
        self,
        context: WorkerContext,
        *,
        working: Callable[[], Sequence[Assignment]],
        empty: Callable[[], bool],
        stop_claims: Callable[[], None],
        end_parked: Callable[[], None],
        end_waiting: Callable[[AtDeadline | None], None],
    ) -> None:
        self._context = context
        self._working = working
        self._empty = empty
        self._stop_claims = stop_claims
        self._end_parked = end_parked
        self._end_waiting = end_waiting
        self._lock = threading.Lock()
        self._request: DrainOptions | None = None
        self._started_at = 0.0
        self._completed = False
        """Whether the end of it was told already."""
        self._overdue_logged = False
        """Whether it was told that its deadline has passed, and that runs go on."""

    @property
    def active(self) -> bool:
        """Whether there is one."""
        return self._request is not None

    @property
    def deadline_action(self) -> AtDeadline | None:
        """What somebody wants to become of runs that are not waited for. None: they are released, and those that wait
        for a person are the recovery policy's."""
        request, default_action = self._request, self._context.rules.drain_then
        action = None if request is None else request.then
        if action is None and default_action is AtDeadline.FAIL:
            return default_action
        return None if action is AtDeadline.WAIT else action

    def _waits_indefinitely(self, order: DrainOptions) -> bool:
        return (self._context.rules.drain_then if order.then is None else order.then) is AtDeadline.WAIT

    def begin(self, order: DrainOptions) -> None:
        """A later order takes the place of an earlier one; its deadline counts from now."""
        with self._lock:
            self._request, self._started_at = order, self._context.clock.monotonic()
            self._completed = self._overdue_logged = False

    def end(self) -> None:
        """It is taken back."""
        with self._lock:
            self._request = None

    @property
    def expired(self) -> bool:
        """Whether its deadline has passed."""
        with self._lock:
            return self._request is not None and self._is_expired(self._request)

    def _is_expired(self, order: DrainOptions) -> bool:
        return not self._waits_indefinitely(order) and self._is_late(order)

    def _is_late(self, order: DrainOptions) -> bool:
        deadline = self._context.rules.drain_grace if order.deadline is None else order.deadline
        return self._context.clock.monotonic() - self._started_at >= deadline.total_seconds()

    def __call__(self) -> None:
        """One pass."""
        request = self._request
        if request is None:
            return
        self._end_parked()  # also when it is over, and the worker stays: what was away may have come back
        with self._lock:  # ending agents takes a while, in which it may have been taken back
            if self._request is request and not self._completed:
                self._advance(request)

    def _advance(self, order: DrainOptions) -> None:
        """With the lock held: what cannot be taken back is done before, or after and not at all."""
        if self._empty():
            self._completed = True
            log.info("drained")
            if not order.stay:
                self._context.on_drain()
        elif self._is_expired(order):
            self._stop_claims()
            interrupt_assignments(self._working(), self.deadline_action)
            self._end_waiting(self.deadline_action)
        elif self._is_late(order) and not self._overdue_logged:
            self._overdue_logged = True
            log.warning("the deadline of the drain has passed, runs go on: %d", len(self._working()))


def interrupt_assignments(working: Sequence[Assignment], said: AtDeadline | None) -> None:
    """End the agents of what still runs, each once; what becomes of the run is its slot's to say."""
    for assignment in working:
        if assignment.give_back:
            continue
        assignment.drained = said
        assignment.give_back = True
        close_in_background(assignment.agent)


UNLIMITED_GRACE = timedelta(days=3650)
"""The grace of a process whose runs may take as long as they need."""


def resolve_shutdown_grace(then: AtDeadline, grace: timedelta) -> timedelta:
    """How long a stop by signal lets runs go on: the second signal ends any."""
    return UNLIMITED_GRACE if then is AtDeadline.WAIT else grace

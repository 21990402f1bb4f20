"""Carry out a drain command: let active runs finish, and apply the requested action at the deadline.

A drain can be cancelled until the worker is empty. The worker then exits so that its supervisor can restart it, unless
it is embedded or was asked to stay.
"""

import logging
import threading
from collections.abc import Callable, Sequence
from datetime import timedelta

from oah.core.model.fleet.drain import AtDeadline, DrainOptions, DrainPlan
from oah.ports.clock import Clock
from oah.worker.rules import WorkerRules
from oah.worker.state.assignments import Assignment, Drain
from oah.worker.state.lifecycle import Lifecycle

log = logging.getLogger(__name__)


class DrainController:
    """Advances a drain on each call from one thread. `begin` and `end` may be called from others."""

    def __init__(
        self,
        *,
        clock: Clock,
        on_drain: Callable[[], None],
        rules: WorkerRules,
        lifecycle: Lifecycle,
        working: Callable[[], Sequence[Assignment]],
        empty: Callable[[], bool],
        stop_claims: Callable[[], None],
        end_parked: Callable[[], None],
        end_waiting: Callable[[AtDeadline | None], None],
    ) -> None:
        self._clock = clock
        self._on_drain = on_drain
        self._rules = rules
        self._working = working
        self._empty = empty
        self._stop_claims = stop_claims
        self._end_parked = end_parked
        self._end_waiting = end_waiting
        self._lock = threading.Lock()
        self._lifecycle = lifecycle
        self._started_at = 0.0
        self.plan: DrainPlan | None = None
        """The drain command in effect, for the heartbeat."""
        self._completed = False
        """Whether the drain's completion has been reported."""
        self._overdue_logged = False
        """Whether the warning about runs continuing past the deadline has been logged."""

    @property
    def active(self) -> bool:
        """Whether a drain is in effect."""
        return self._lifecycle.drain is not None

    @property
    def deadline_action(self) -> AtDeadline | None:
        """The explicit action for unfinished runs.

        If None, attempts are released. A run that waits for an answer goes to the recovery policy instead if its
        strategy is `fail` or its tool may have acted.
        """
        request, default_action = self._lifecycle.drain, self._rules.drain_then
        action = None if request is None else request.then
        if action is None and default_action is AtDeadline.FAIL:
            return default_action
        return None if action is AtDeadline.WAIT else action

    @property
    def named_action(self) -> AtDeadline | None:
        """The action for unfinished runs that the drain or the worker's settings name, unless it is the default."""
        request, default_action = self._lifecycle.drain, self._rules.drain_then
        action = None if request is None else request.then
        return action or (None if default_action is AtDeadline.REQUEUE else default_action)

    @property
    def requeues_on_signal(self) -> bool:
        """Whether a shutdown would requeue the runs that outlast its grace period."""
        return self._rules.drain_then is AtDeadline.REQUEUE and self.deadline_action is not AtDeadline.FAIL

    def _resolve_action(self, order: DrainOptions) -> AtDeadline:
        return self._rules.drain_then if order.then is None else order.then

    def _resolve_deadline(self, order: DrainOptions) -> timedelta:
        return self._rules.drain_grace if order.deadline is None else order.deadline

    def begin(self, order: DrainOptions) -> None:
        """Start a drain, replacing any earlier one. Its deadline counts from now."""
        with self._lock:
            self._lifecycle.drain, self._started_at = order, self._clock.monotonic()
            self.plan = DrainPlan(self._clock.now() + self._resolve_deadline(order), self._resolve_action(order))
            self._completed = self._overdue_logged = False

    def end(self) -> None:
        """Cancel the drain."""
        with self._lock:
            self._lifecycle.drain = None
            self.plan = None

    @property
    def expired(self) -> bool:
        """Whether the deadline has passed and the remaining runs must be stopped."""
        with self._lock:
            return self._lifecycle.drain is not None and self._is_expired(self._lifecycle.drain)

    def _is_expired(self, order: DrainOptions) -> bool:
        return self._resolve_action(order) is not AtDeadline.WAIT and self._is_late(order)

    def _is_late(self, order: DrainOptions) -> bool:
        return self._clock.monotonic() - self._started_at >= self._resolve_deadline(order).total_seconds()

    def __call__(self) -> None:
        """Close warm agents, then check for completion or the deadline."""
        request = self._lifecycle.drain
        if request is None:
            return
        self._end_parked()  # repeat even after completion, in case a store has recovered
        with self._lock:  # the drain may have been cancelled while agents were closing
            if self._lifecycle.drain is request and not self._completed:
                self._advance(request)

    def _advance(self, order: DrainOptions) -> None:
        """Complete the drain or enforce its deadline. Hold the lock, so that a cancelled drain cannot act."""
        if self._empty():
            self._completed = True
            log.info("drained")
            if not order.stay:
                self._on_drain()
        elif self._is_expired(order):
            self._stop_claims()
            interrupt_assignments(self._working(), self.deadline_action)
            self._end_waiting(self.deadline_action)
        elif self._is_late(order) and not self._overdue_logged:
            self._overdue_logged = True
            log.warning("the drain deadline has passed; %d runs are still active", len(self._working()))


def interrupt_assignments(working: Sequence[Assignment], at_deadline: AtDeadline | None) -> None:
    """Stop each attempt. Its slot thread then determines the run's result."""
    for assignment in working:
        assignment.stop(Drain(at_deadline))


UNLIMITED_GRACE = timedelta(days=3650)
"""Effectively unlimited grace period."""


def resolve_shutdown_grace(then: AtDeadline, grace: timedelta) -> timedelta:
    """Return the grace period for a shutdown signal. A second signal cuts it short."""
    return UNLIMITED_GRACE if then is AtDeadline.WAIT else grace

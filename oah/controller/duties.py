"""The duties of a leader: which service is called how often, and in which order.

One thread does what only a leader may: clocks and epoch first, because nothing else can be judged without them, then
passed leases, then what has time. A duty that a store's absence ends waits for its next turn; those after it have
theirs in the next pass, so that one that always fails starves no other.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.ids import EpochId
from oah.core.policy.epochs import Suspect, Trusted, Unfinished
from oah.errors import EpochMismatch
from oah.ports.clock import Clock
from oah.ports.telemetry import Telemetry
from oah.runtime.leadership import Leadership
from oah.services.decisions import DecisionLog
from oah.services.epoch import EpochCheck, EpochTracker
from oah.services.rehydrate import Rehydrator


@dataclass(frozen=True, slots=True)
class PeriodicTask:
    """A name, how often, and what to call."""

    name: str
    every: timedelta
    do: Callable[[], object]


class PeriodicRunner:
    """Calls the duties that are due, in order. ``floor``: how often the loop that calls it passes."""

    def __init__(
        self, tasks: Sequence[PeriodicTask], clock: Clock, epochs: EpochTracker, *, going_on: Callable[[], bool]
    ) -> None:
        self._tasks = tuple(tasks)
        self._clock = clock
        self._epochs = epochs
        self._should_continue = going_on
        self._next_run_at = [0.0] * len(self._tasks)

    def restart(self) -> None:
        """A new leadership: everything is due."""
        self._next_run_at = [0.0] * len(self._tasks)

    def __call__(self) -> timedelta | None:
        """One pass. Raises what a duty raises; on ``EpochMismatch`` the epoch has been read again."""
        for index, task in enumerate(self._tasks):
            now = self._clock.monotonic()
            if now < self._next_run_at[index]:
                continue
            if not self._should_continue():
                return None
            self._next_run_at[index] = now + task.every.total_seconds()
            try:
                task.do()
            except EpochMismatch:
                self._epochs.refresh()
                raise
        return None


class LeaderStepTracker:
    """One thread's work under the leader lease.

    What may not take longer than the lease is a step, not a pass: rebuilding a large shard takes many steps, and giving
    up leadership in the middle would only make another begin again. A step that hangs is still seen.
    """

    def __init__(self, leadership: Leadership) -> None:
        self._leadership = leadership
        self._step = ExitStack()

    def leader_only(self, work: Callable[[], timedelta | None]) -> Callable[[], timedelta | None]:
        """``work`` for a loop, done only while this process leads."""

        def run_if_leader() -> timedelta | None:
            if not self._leadership.is_leader():
                return None
            with self._step:
                self._begin_step()
                return work()

        return run_if_leader

    def checkpoint(self) -> bool:
        """Asked between two steps: whether this process still leads; a new step begins."""
        self._step.close()
        self._begin_step()
        return self._leadership.is_leader()

    def _begin_step(self) -> None:
        self._step.enter_context(self._leadership.track_pass())


class EpochMonitor:
    """Check the epoch; rebuild the shard under a new one when it is suspect, or finish what another began."""

    def __init__(
        self,
        epochs: EpochTracker,
        rehydrate: Rehydrator,
        telemetry: Telemetry,
        decisions: DecisionLog,
        *,
        going_on: Callable[[], bool],
    ) -> None:
        self._epochs = epochs
        self._rehydrate = rehydrate
        self._telemetry = telemetry
        self._decisions = decisions
        self._should_continue = going_on
        self.is_open = False
        """Whether the shard was found open and filled: before that the relay would disturb the order of age."""

    def __call__(self) -> None:
        """One check, and what follows from it. Raises Unavailable and EpochMismatch."""
        checked = self._epochs.check()
        self.is_open = isinstance(checked.decision, Trusted)
        if self.is_open:
            self._set_state_gauge("open")
            return
        epoch = self._prepare_rebuild(checked)
        if epoch is not None:
            self._set_state_gauge("rebuilding")
            self._rehydrate(epoch, self._should_continue)
            self.is_open = isinstance(self._epochs.check().decision, Trusted)
        if self.is_open:
            self._set_state_gauge("open")

    def _prepare_rebuild(self, checked: EpochCheck) -> EpochId | None:
        match checked.decision:
            case Unfinished():
                return checked.newest
            case Suspect():
                self._set_state_gauge("suspect")
                return self._epochs.mint(checked, self._decisions)
            case Trusted():
                return None

    def _set_state_gauge(self, now: str) -> None:
        for state in ("open", "rebuilding", "suspect"):
            self._telemetry.gauge("oah_epoch_state", int(state == now), state=state)

"""Run the leader's periodic tasks in order on one thread.

Clock and epoch checks come first because all other decisions depend on them. Expired leases come next, then less urgent
work. A failing task ends the pass and waits for its next interval, which lets later tasks run. A task with a zero
interval runs in every pass, so its failure does not end the pass unless the task is a prerequisite.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.ids import EpochId
from oah.core.policy.dispatch.epochs import Suspect, Trusted, Unfinished
from oah.errors import EpochMismatch, OahError
from oah.ports.clock import Clock
from oah.ports.telemetry import Telemetry
from oah.runtime.leadership import Leadership
from oah.services.decision_log import DecisionLog
from oah.services.dispatch.epoch import EpochCheck, EpochTracker
from oah.services.recovery.rehydrate import Rehydrator


@dataclass(frozen=True, slots=True)
class PeriodicTask:
    """A named function to call at a fixed interval."""

    name: str
    every: timedelta
    action: Callable[[], object]
    prerequisite: bool = False


class PeriodicRunner:
    """Runs the periodic tasks that are due, in order."""

    def __init__(
        self, tasks: Sequence[PeriodicTask], clock: Clock, epochs: EpochTracker, *, should_continue: Callable[[], bool]
    ) -> None:
        self._tasks = tuple(tasks)
        self._clock = clock
        self._epochs = epochs
        self._should_continue = should_continue
        self._next_run_at: list[float] = []
        self.restart()

    def restart(self) -> None:
        """Make every task due, as needed after gaining leadership."""
        self._next_run_at = [0.0] * len(self._tasks)

    def __call__(self) -> timedelta | None:
        """Run the due tasks. Errors propagate; `EpochMismatch` first refreshes the cached epoch."""
        failure: OahError | None = None
        for index, task in enumerate(self._tasks):
            now = self._clock.monotonic()
            if now < self._next_run_at[index]:
                continue
            if not self._should_continue():
                return None
            self._next_run_at[index] = now + task.every.total_seconds()
            try:
                task.action()
            except EpochMismatch:
                self._epochs.refresh()
                raise
            except OahError as error:
                if task.prerequisite or task.every or not error.retryable:
                    raise
                failure = failure or error
        if failure is not None:
            raise failure
        return None


class LeaderStepTracker:
    """Tracks one thread's leader work as a series of steps.

    A leader resigns if a piece of its work appears to hang. This class applies that time limit to each step instead of
    the whole pass. Rebuilding a large queue in Redis can outlast the leader lease, and resigning midway would only make
    the next leader start over.
    """

    def __init__(self, leadership: Leadership) -> None:
        self._leadership = leadership
        self._step = ExitStack()

    def leader_only(self, work: Callable[[], timedelta | None]) -> Callable[[], timedelta | None]:
        """Wrap a loop function so that it runs only while this process is the leader."""

        def run_if_leader() -> timedelta | None:
            if not self._leadership.is_leader():
                return None
            with self._step:
                self._begin_step()
                return work()

        return run_if_leader

    def checkpoint(self) -> bool:
        """Start a new step and return whether this process is still the leader."""
        self._step.close()
        self._begin_step()
        return self._leadership.is_leader()

    def _begin_step(self) -> None:
        self._step.enter_context(self._leadership.track_pass())


class EpochMonitor:
    """Checks the epoch, and rebuilds Redis from SQL if its data cannot be trusted or a rebuild is unfinished."""

    def __init__(
        self,
        epochs: EpochTracker,
        rehydrate: Rehydrator,
        telemetry: Telemetry,
        decisions: DecisionLog,
        *,
        should_continue: Callable[[], bool],
    ) -> None:
        self._epochs = epochs
        self._rehydrate = rehydrate
        self._telemetry = telemetry
        self._decisions = decisions
        self._should_continue = should_continue
        self.is_open = False
        """Whether Redis is fully rebuilt and open for claims.

        The relay must wait for this. A rebuild queues sessions by age, and the relay would disturb that order.
        """

    def __call__(self) -> None:
        """Check the epoch and rebuild if needed. Raises Unavailable or EpochMismatch."""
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

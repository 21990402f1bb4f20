"""Count an attempt's working time against its run's timeout and deadline."""

from datetime import timedelta

from oah.core.model.runs.timeout import TimeoutReason
from oah.ports.clock import Clock
from oah.worker.state.assignments import Assignment


class TimeBudget:
    """Counts the time inside `with` blocks, which may be nested. Other time counts only towards the deadline."""

    def __init__(self, assignment: Assignment, clock: Clock) -> None:
        self._assignment = assignment
        self._clock = clock
        self._spent_seconds = 0.0
        self._entered_at: list[float] = []

    def __enter__(self) -> None:
        self._entered_at.append(self._clock.monotonic())

    def __exit__(self, *_: object) -> None:
        entered_at = self._entered_at.pop()
        if not self._entered_at:
            self._spent_seconds += self._clock.monotonic() - entered_at

    def until_timeout(self) -> timedelta | None:
        """Return the rest of the run's timeout, if it has one."""
        timeout = self._assignment.started.run.timeout
        if timeout is None:
            return None
        open_seconds = self._clock.monotonic() - self._entered_at[0] if self._entered_at else 0
        return max(timeout - timedelta(seconds=self._spent_seconds + open_seconds), timedelta(0))

    def until_deadline(self) -> timedelta | None:
        """Return the time until the run's deadline, if it has one."""
        return self._assignment.time_until_deadline(self._clock)

    def find_exceeded(self) -> TimeoutReason | None:
        """Return the limit that is used up, if any."""
        if self.until_timeout() == timedelta(0):
            return TimeoutReason.RUN
        return TimeoutReason.DEADLINE if self.until_deadline() == timedelta(0) else None

"""Declare the leader's duties, and run those of one thread in order.

A *duty* is periodic work that only the leader does. Each names the thread that runs it.

An *essential* thread must make progress. If one of its steps outlasts the leader's lease, the leader resigns so that
another controller can take over. A step ends with its duty, or when the duty calls its `Progress` function. Every other
thread is *optional*: its duties can hang or fail without affecting leadership or another thread.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import KW_ONLY, dataclass
from datetime import timedelta
from functools import partial

from oah.errors import EpochMismatch, OahError, Unavailable
from oah.ports.clock import Clock
from oah.runtime.leadership import Leadership
from oah.runtime.loop import Backoff

log = logging.getLogger(__name__)

Progress = Callable[[], bool]
"""Reports that a duty has finished a step, and returns whether this process is still the leader."""
REST_PERIOD = timedelta(seconds=30)
"""The period of a duty that rests because it has no work."""


@dataclass(frozen=True, slots=True)
class DutyThread:
    """A thread of the leader.

    Attributes:
        name: The `loop` label of its metrics.
        is_essential: Whether the leader resigns when this thread makes no progress.
        needs_open_queue: Whether it waits while Redis is being rebuilt.
        wakes_on_gain: Whether a new leader starts a pass at once, instead of within one period.
        backoff: The delays after failed passes.
    """

    name: str
    _: KW_ONLY
    is_essential: bool = False
    needs_open_queue: bool = False
    wakes_on_gain: bool = False
    backoff: Backoff | None = None


UPKEEP = DutyThread("upkeep", needs_open_queue=True, wakes_on_gain=True)
"""The thread for short optional duties that use only SQL and Redis."""
GAUGES = DutyThread(
    "gauges", needs_open_queue=True, wakes_on_gain=True, backoff=Backoff(timedelta(seconds=2), timedelta(seconds=5))
)
"""The thread for duties that collect metrics."""


@dataclass(frozen=True, slots=True)
class Duty:
    """Periodic work of the leader.

    Attributes:
        name: The `duty` label of its metrics.
        work: Runs one pass. If it returns a `timedelta`, that is the delay before its thread's next pass.
        every: Its period.
        thread: The thread that runs it.
        is_prerequisite: Whether it must succeed before the later duties of its thread, in every pass.
        on_gain: Called when this process becomes the leader. It must be quick.
        on_loss: Called at least once when that ends. It must be quick.
    """

    name: str
    work: Callable[[Progress], object]
    _: KW_ONLY
    every: timedelta
    thread: DutyThread
    is_prerequisite: bool = False
    on_gain: Callable[[], None] = lambda: None
    on_loss: Callable[[], None] = lambda: None


@dataclass(slots=True)
class _Schedule:
    """A duty's monotonic times. It is delayed from `expected_at` on, which a failed pass does not advance."""

    duty: Duty
    expected_at: float
    next_run_at: float = 0.0
    failures: int = 0
    rests_until: float = 0.0


class DutyRunner:
    """Runs the due duties of one thread, in order, while this process is the leader.

    The duties with the shortest period run in every pass, so their failure does not end it. Any other failing duty ends
    the pass and waits for its next period, which lets the later ones run.

    While `rests` returns True for a duty, that duty runs only every `REST_PERIOD`. If all duties rest, so does the
    thread, and the caller must wake it when their rest ends.

    Attributes:
        interval: The delay between passes.
    """

    def __init__(
        self,
        duties: Sequence[Duty],
        leadership: Leadership,
        clock: Clock,
        *,
        rests: Callable[[Duty], bool] = lambda duty: False,
    ) -> None:
        self._rests = rests
        self.interval = min(duty.every for duty in duties)
        self._duties = tuple(duties)
        self._leadership = leadership
        self._clock = clock
        self._step = ExitStack()
        self.restart()

    def restart(self) -> None:
        """Make every duty due, as needed after gaining leadership."""
        expected_at = self._clock.monotonic() + self.interval.total_seconds()
        self._schedules = [_Schedule(duty, expected_at) for duty in self._duties]

    def list_delays(self) -> Iterator[tuple[Duty, float]]:
        """Yield the seconds for which each duty has been due without success or progress. Thread-safe."""
        now = self._clock.monotonic()
        for schedule in self._schedules:
            yield schedule.duty, max(now - schedule.expected_at, 0.0)

    def __call__(self) -> timedelta | None:
        """Run one pass, and return the shortest delay that a duty requested."""
        failures: list[OahError] = []
        results: list[object] = []
        for schedule in filter(self._is_due, self._schedules):
            try:
                results.append(self._run(schedule))
            except OahError as error:
                ends_pass = schedule.duty.is_prerequisite or schedule.duty.every > self.interval
                if ends_pass or isinstance(error, EpochMismatch) or not error.retryable:
                    raise
                failures.append(error)
        if failures:
            raise failures[0]
        delays = [each for each in results if isinstance(each, timedelta)]
        return min(delays) if delays else self._measure_rest()

    def _is_due(self, schedule: _Schedule) -> bool:
        now = self._clock.monotonic()
        if now < schedule.rests_until and self._rests(schedule.duty):
            schedule.expected_at = schedule.rests_until
            return False
        return now >= schedule.next_run_at and self._leadership.is_leader()

    def _measure_rest(self) -> timedelta | None:
        """Return the time until the next pass if all duties rest."""
        if not all(map(self._rests, self._duties)):
            return None
        seconds = min(schedule.rests_until for schedule in self._schedules) - self._clock.monotonic()
        return max(timedelta(seconds=seconds), self.interval)

    def _run(self, schedule: _Schedule) -> object:
        duty = schedule.duty
        if duty.every > self.interval and not duty.is_prerequisite:
            schedule.next_run_at = self._clock.monotonic() + duty.every.total_seconds()
        try:
            with self._step:
                self._begin_step(duty)
                result = duty.work(partial(self._report_progress, schedule))
        except Exception as error:
            schedule.failures += 1
            if duty.thread.is_essential or (isinstance(error, OahError) and error.retryable):
                raise
            raise self._contain(schedule, error) from error
        finally:
            if not self._leadership.holds_lease:
                duty.on_loss()  # The pass may have set gauges after the first call.
        delay = result if isinstance(result, timedelta) else duty.every
        schedule.failures = 0
        schedule.expected_at = self._clock.monotonic() + delay.total_seconds()
        if not isinstance(result, timedelta):  # A duty that asks for its next pass gets it.
            schedule.rests_until = self._clock.monotonic() + REST_PERIOD.total_seconds()
            if self._rests(duty):
                schedule.expected_at = max(schedule.expected_at, schedule.rests_until)
        return result

    def _contain(self, schedule: _Schedule, error: Exception) -> Unavailable:
        """Turn an optional duty's bug, which would stop the process, into a failed pass."""
        duty = schedule.duty
        schedule.next_run_at = self._clock.monotonic() + duty.every.total_seconds()
        if schedule.failures % 60 == 1:
            log.error("the duty %s failed", duty.name, exc_info=error)
        return Unavailable(f"the duty {duty.name} failed: {error!r}")

    def _report_progress(self, schedule: _Schedule) -> bool:
        if not schedule.failures:
            schedule.expected_at = self._clock.monotonic()
        self._begin_step(schedule.duty)
        return self._leadership.is_leader()

    def _begin_step(self, duty: Duty) -> None:
        if duty.thread.is_essential:
            self._step.close()
            self._step.enter_context(self._leadership.track_pass())

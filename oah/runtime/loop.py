"""Call a function periodically, or earlier when woken.

After a retryable error, the loop counts the failure and backs off exponentially with jitter. Waking does not shorten
the backoff, so wakes cannot overload an unavailable store. Any other error is a bug and stops the loop and its group.
"""

import logging
import threading
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta

from oah.errors import OahError
from oah.ports.clock import Clock
from oah.ports.telemetry import NullTelemetry, Telemetry
from oah.runtime.component import ThreadComponent

log = logging.getLogger(__name__)

type EventWait = Callable[[threading.Event, float], bool]
"""Function that waits for an event with a timeout in seconds, and returns whether it is set."""


def wait_for_event(event: threading.Event, seconds: float) -> bool:
    """Wait for an event in real time. This is the default `EventWait`."""
    return event.wait(seconds)


@dataclass(frozen=True, slots=True)
class Backoff:
    """Capped exponential backoff with jitter."""

    first: timedelta = timedelta(milliseconds=100)
    cap: timedelta = timedelta(seconds=1)

    def delay(self, *, failures: int, chance: float) -> timedelta:
        """Return the delay after `failures` consecutive failures (at least 1).

        `chance` is a random number in [0, 1) that shortens the delay by up to half.
        """
        doubled = self.first * (1 << min(failures - 1, 20))
        return min(doubled, self.cap) * (1 - chance / 2)

    def next_seconds(self, previous: float) -> float:
        """Return the delay that follows one of `previous` seconds, without jitter. Pass 0 for the first delay."""
        return min(max(previous * 2, self.first.total_seconds()), self.cap.total_seconds())


STORE_BACKOFF = Backoff(cap=timedelta(seconds=2))
"""Backoff while SQL or Redis is unavailable.

After a database outage, recovery is deferred for longer than the cap with the shortest allowed lease. A waiting
worker must be up before recovery resumes.
"""


class Loop(ThreadComponent):
    """Component that calls `work` repeatedly until stopped.

    `work` returns the delay before the next pass, zero to continue immediately, or None to use `interval`. A wake or a
    retry never shortens the gap between passes below `floor`. `on_failure` receives each retryable error and the number
    of consecutive failures.
    """

    def __init__(
        self,
        name: str,
        work: Callable[[], timedelta | None],
        *,
        interval: timedelta,
        clock: Clock,
        telemetry: Telemetry | None = None,
        chance: Callable[[], float] = lambda: 0.0,
        backoff: Backoff | None = None,
        floor: timedelta = timedelta(milliseconds=1),
        on_failure: Callable[[OahError, int], None] | None = None,
        wait: EventWait = wait_for_event,
    ) -> None:
        super().__init__(name)
        self._work = work
        self._interval = interval
        self._clock = clock
        self._telemetry = telemetry or NullTelemetry()
        self._random_fraction = chance
        self._backoff = backoff or Backoff()
        self._floor = floor
        self._on_failure = on_failure
        self._wait = wait
        self._wake_event = threading.Event()
        self._failures = 0
        self.last_error: OahError | None = None
        """The error of the latest failed pass."""

    @property
    def failures(self) -> int:
        """Number of consecutive failed passes."""
        return self._failures

    def wake(self) -> None:
        """Request an immediate pass. Thread-safe; multiple wakes are coalesced."""
        self._wake_event.set()

    def interrupt(self) -> None:
        """Wake the loop so that it notices a stop request."""
        self._wake_event.set()

    def run(self) -> None:
        """Run passes until stopped."""
        self._telemetry.count("oah_loop_failures_total", 0, loop=self.name)  # Lets rate() see the first failure.
        self.mark_started()
        while not self.stopping.is_set():
            self._wake_event.clear()
            delay = self._run_pass()
            if self._failures:
                self._wait(self.stopping, delay.total_seconds())
                continue
            if self._wait(self.stopping, min(delay, self._floor).total_seconds()):
                return
            if delay > self._floor:
                self._wait(self._wake_event, (delay - self._floor).total_seconds())

    def _run_pass(self) -> timedelta:
        started_at = self._clock.monotonic()
        try:
            delay = self._work()
        except OahError as error:
            if not error.retryable:
                raise
            return self._record_failure(error)
        if self._failures:
            log.info("loop recovered", extra={"loop": self.name, "failures": self._failures})
            self._failures = 0
        self._telemetry.count("oah_loop_passes_total", loop=self.name)
        self._telemetry.observe("oah_loop_pass_seconds", self._clock.monotonic() - started_at, loop=self.name)
        return self._interval if delay is None else max(delay, timedelta(0))

    def _record_failure(self, error: OahError) -> timedelta:
        self.last_error = error
        self._failures += 1
        self._telemetry.count("oah_loop_failures_total", loop=self.name)
        if self._failures == 1 or self._failures % 60 == 0:
            log.warning(
                "iteration failed: %s", error, extra={"loop": self.name, "code": error.code, "failures": self._failures}
            )
        if self._on_failure is not None:
            self._on_failure(error, self._failures)
        return max(self._backoff.delay(failures=self._failures, chance=self._random_fraction()), self._floor)

"""Run a participant on two threads: one blocks on the broker, the other works on the database."""

from collections.abc import Callable, Sequence
from datetime import timedelta

from oah.bus.brokers.transport import BusTransport
from oah.bus.consumer import Consumer
from oah.bus.pacing import IDLE, PROGRESSED
from oah.errors import Forbidden, Unavailable
from oah.ports.clock import Clock
from oah.ports.telemetry import Telemetry
from oah.runtime.loop import Loop

Step = Callable[[], timedelta]
MIN_POLL_SECONDS = 0.01


class Periodic:
    """A step that calls `work` once per interval, and again at once if it returns true. It never wakes an idle loop."""

    def __init__(self, work: Callable[[], object], interval: timedelta, clock: Clock) -> None:
        self._work = work
        self._interval = interval
        self._clock = clock
        self._due_at = float("-inf")

    def __call__(self) -> timedelta:
        if self._clock.monotonic() >= self._due_at:
            if self._work():
                return PROGRESSED
            self._due_at = self._clock.monotonic() + self._interval.total_seconds()
        return IDLE


class WorkLoop(Loop):
    """Runs steps until none progresses. It then pauses for a fifth of the quiet time, up to the steps' limit."""

    def __init__(
        self, steps: Sequence[Step], clock: Clock, telemetry: Telemetry, *, max_pause: timedelta = IDLE
    ) -> None:
        floor = timedelta(seconds=MIN_POLL_SECONDS / 2)
        super().__init__("bus_work", self._run_steps, interval=max_pause, clock=clock, telemetry=telemetry, floor=floor)
        self._steps = steps
        self._active_at = float("-inf")

    def wake(self) -> None:
        """Run now, and poll quickly for a while: the announced work may not be committed yet."""
        self._active_at = self._clock.monotonic()
        super().wake()

    def _run_steps(self) -> timedelta:
        limit = min(self._interval, *[step() for step in self._steps])
        if limit == PROGRESSED:
            self._active_at = self._clock.monotonic()
        quiet = self._clock.monotonic() - self._active_at
        return timedelta(seconds=min(limit.total_seconds(), max(MIN_POLL_SECONDS, quiet / 5)))


class ReadLoop(Loop):
    """Runs a consumer, and ends its blocking read when stopped."""

    def __init__(self, consumer: Consumer, transport: BusTransport, clock: Clock, telemetry: Telemetry) -> None:
        super().__init__("bus_read", self._read, interval=PROGRESSED, clock=clock, telemetry=telemetry)
        self._consumer = consumer
        self._transport = transport

    def interrupt(self) -> None:
        """End the current wait or read."""
        super().interrupt()
        self._transport.interrupt()

    def _read(self) -> None:
        try:
            self._consumer.step()
        except Forbidden as error:  # An operator can grant the permission while the process runs.
            raise Unavailable(error.message, code=error.code) from error

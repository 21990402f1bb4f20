"""Check worker liveness by watching its dispatch loops for progress.

A SQL or Redis outage does not fail the check. Every call has a timeout, and retries count as progress.
"""

import threading
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta

from oah.ports.clock import Clock
from oah.worker.dispatch_loop import DispatchLoop


@dataclass(slots=True)
class _Progress:
    turns: int
    since: float


class LivenessCheck:
    """Thread-safe liveness check. A loop is stuck if probes see no progress for `limit`."""

    def __init__(self, clock: Clock, loops: Sequence[DispatchLoop], *, limit: timedelta) -> None:
        self._clock = clock
        self._loops = loops
        self._limit = limit.total_seconds()
        self._lock = threading.Lock()
        self._progress: dict[str, _Progress] = {}

    def stuck(self) -> list[str]:
        """Return a reason for each stuck loop. Loops that have not started or are stopping are ignored."""
        found = [self._check_loop(loop) for loop in self._loops if loop.progress_count and not loop.stopping.is_set()]
        return [reason for reason in found if reason is not None]

    def _check_loop(self, loop: DispatchLoop) -> str | None:
        """Describe a loop's stall, if any. The claim loop wakes every few seconds; other loops may sleep when idle."""
        now, turns = self._clock.monotonic(), loop.progress_count
        sleeps = loop is not self._loops[-1] and not loop.stepping
        with self._lock:
            seen = self._progress.get(loop.name)
            if seen is None or seen.turns != turns or sleeps:
                self._progress[loop.name] = _Progress(turns, now)
                return None
            stalled_for = now - seen.since
        if stalled_for < self._limit:
            return None
        return f"the {loop.name} loop has been stalled for {stalled_for:.0f} s"

"""Track the queue wait times of recently started runs, by class, for the heartbeat.

Each heartbeat carries a histogram, so nothing is stored per run, and the samples of a dead worker are lost.
"""

import threading
from collections import Counter, deque
from collections.abc import Mapping
from datetime import timedelta

from oah.core.policy.monitoring.quantiles import bucket_index
from oah.ports.clock import Clock

SLICE_SECONDS = 10.0
"""Duration of one histogram slice, in seconds."""
SHORT_WINDOW = timedelta(minutes=1)
LONG_WINDOW = timedelta(minutes=5)

type WaitHistograms = Mapping[str, Mapping[int, int]]
"""Histogram buckets by run class. See `oah/core/policy/monitoring/quantiles.py`."""


class WaitStats:
    """Thread-safe wait time histograms covering the last five minutes."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._slices: deque[tuple[int, Counter[tuple[str, int]]]] = deque()

    def add(self, ready_class: str, seconds: float) -> None:
        """Record how long a run waited before it started."""
        step = self._current_slice()
        with self._lock:
            if not self._slices or self._slices[-1][0] != step:
                self._slices.append((step, Counter()))
                self._drop_expired(step)
            self._slices[-1][1][ready_class, bucket_index(seconds)] += 1

    def within(self, duration: timedelta) -> WaitHistograms:
        """Return the histograms for the last `duration`, accurate to one slice."""
        oldest = self._current_slice() - round(duration.total_seconds() / SLICE_SECONDS)
        total: dict[str, Counter[int]] = {}
        with self._lock:
            for step, histogram in self._slices:
                if step > oldest:
                    for (ready_class, number), count in histogram.items():
                        total.setdefault(ready_class, Counter())[number] += count
        return {ready_class: dict(counts) for ready_class, counts in total.items()}

    def _current_slice(self) -> int:
        return int(self._clock.monotonic() / SLICE_SECONDS)

    def _drop_expired(self, step: int) -> None:
        while self._slices[0][0] <= step - round(LONG_WINDOW.total_seconds() / SLICE_SECONDS):
            self._slices.popleft()

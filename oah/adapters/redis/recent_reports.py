"""Share one recent reading of a large worker registry between the threads of a process."""

import threading
import time
from collections.abc import Callable, Sequence

from oah.core.model.fleet.worker import WorkerReport

MIN_WORKERS = 50
"""The number of workers from which their reports are cached. A smaller registry is cheap to read each time."""
SECONDS_PER_WORKER = 0.005
MAX_AGE_SECONDS = 5.0


class RecentReports:
    """Thread-safe cache of the workers' reports in the registry.

    Its lifetime grows with the fleet, so that reading the registry takes a constant share of the time.
    """

    def __init__(self, read: Callable[[], list[WorkerReport]], monotonic: Callable[[], float] = time.monotonic) -> None:
        self._read = read
        self._monotonic = monotonic
        self._lock = threading.Lock()
        self._reading: tuple[tuple[WorkerReport, ...], float] | None = None

    def refresh(self) -> list[WorkerReport]:
        """Read the registry now."""
        started_at = self._monotonic()
        reports = self._read()
        expires_at = started_at + min(len(reports) * SECONDS_PER_WORKER, MAX_AGE_SECONDS)
        self._reading = (tuple(reports), expires_at) if len(reports) >= MIN_WORKERS else None
        return reports

    def get(self) -> Sequence[WorkerReport]:
        """Return a recent reading. One thread replaces an expired one while the others wait."""
        with self._lock:
            if (reading := self._reading) is not None:
                reports, expires_at = reading
                if self._monotonic() < expires_at:
                    return reports
                self._reading = None  # In an outage, the other threads must not time out one after another.
                return self.refresh()
        return self.refresh()

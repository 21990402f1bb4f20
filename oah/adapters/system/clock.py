"""System clocks."""

import time
from datetime import UTC, datetime

# Some Python builds omit the constant, which is 7 on Linux.
_BOOT = getattr(time, "CLOCK_BOOTTIME", 7)


class SystemClock:
    """`Clock` implementation that reads the kernel's clocks."""

    def now(self) -> datetime:
        """Return the current time as a timezone-aware UTC datetime."""
        return datetime.now(UTC)

    def monotonic(self) -> float:
        """Return CLOCK_MONOTONIC in seconds."""
        return time.monotonic()

    def boottime(self) -> float:
        """Return CLOCK_BOOTTIME in seconds, which includes time spent suspended."""
        return time.clock_gettime(_BOOT)

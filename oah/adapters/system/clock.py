"""System clocks."""

from __future__ import annotations

import time
from datetime import UTC, datetime

# macOS has no CLOCK_BOOTTIME, but its CLOCK_MONOTONIC advances during sleep.
_BOOT = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


class SystemClock:
    """`Clock` implementation that reads the kernel's clocks."""

    def now(self) -> datetime:
        """Return the current time as a timezone-aware UTC datetime."""
        return datetime.now(UTC)

    def monotonic(self) -> float:
        """Return CLOCK_MONOTONIC in seconds."""
        return time.monotonic()

    def boottime(self) -> float:
        """Return CLOCK_BOOTTIME in seconds, or CLOCK_MONOTONIC on macOS. Both include time spent suspended."""
        return time.clock_gettime(_BOOT)

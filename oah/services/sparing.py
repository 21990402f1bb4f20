"""Counting that costs what there is to count, asked for by many: anew each time while it is quick, else so seldom that
no more than a twentieth of the time goes into it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

from oah.ports.clock import Clock

T = TypeVar("T")

CACHE_THRESHOLD_SECONDS = 0.02
"""Seconds that are no matter."""
TTL_FACTOR = 20


class AdaptiveCache(Generic[T]):
    """One thread at a time. What it answers is at most ``SHARE`` times as old as counting takes."""

    def __init__(self, clock: Clock, count: Callable[[], T]) -> None:
        self._clock = clock
        self._count = count
        self._cached: T | None = None
        self._expires_at = 0.0

    def __call__(self) -> T:
        """Raises what counting raises."""
        started_at = self._clock.monotonic()
        if self._cached is not None and started_at < self._expires_at:
            return self._cached
        found = self._count()
        elapsed = self._clock.monotonic() - started_at
        self._cached = found if elapsed > CACHE_THRESHOLD_SECONDS else None
        self._expires_at = started_at + elapsed * (1 + TTL_FACTOR)
        return found

"""Cache slow counts. A result that took over 20 ms is reused for 20 times as long as it took."""

from collections.abc import Callable

from oah.ports.clock import Clock

CACHE_THRESHOLD_SECONDS = 0.02
"""Results computed within this many seconds are not cached."""
TTL_FACTOR = 20


class AdaptiveCache[T]:
    """Caches a result for `TTL_FACTOR` times its computation time. Not thread-safe."""

    def __init__(self, clock: Clock, count: Callable[[], T]) -> None:
        self._clock = clock
        self._count = count
        self._cached: T | None = None
        self._expires_at = 0.0

    def __call__(self) -> T:
        """Return the cached result or compute a new one. Errors propagate."""
        started_at = self._clock.monotonic()
        if self._cached is not None and started_at < self._expires_at:
            return self._cached
        found = self._count()
        elapsed = self._clock.monotonic() - started_at
        self._cached = found if elapsed > CACHE_THRESHOLD_SECONDS else None
        self._expires_at = started_at + elapsed * (1 + TTL_FACTOR)
        return found

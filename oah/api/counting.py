"""Share queue counts and broker queries between request threads."""

from __future__ import annotations

import threading

from oah.api.context import ApiContext
from oah.services.inspect import QueueCounts, count_queue
from oah.services.sparing import AdaptiveCache


class QueueCountCache:
    """Thread-safe cache of queue counts for all workspaces."""

    def __init__(self, context: ApiContext) -> None:
        self._lock = threading.Lock()
        self._counts = AdaptiveCache(
            context.clock, lambda: count_queue(context.store.stats, context.broker, lease=context.lease)
        )

    def __call__(self) -> QueueCounts:
        """Return the counts, which may be slightly stale if counting is slow. Raises `Unavailable`."""
        with self._lock:
            return self._counts()

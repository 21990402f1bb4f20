"""Counting rows for many who ask: one thread counts, the others wait for what it finds."""

from __future__ import annotations

import threading

from oah.api.context import ApiContext
from oah.services.inspect import QueueCounts, count_queue
from oah.services.sparing import AdaptiveCache


class QueueCountCache:
    """Any thread."""

    def __init__(self, context: ApiContext) -> None:
        self._lock = threading.Lock()
        self._counts = AdaptiveCache(
            context.clock, lambda: count_queue(context.store.stats, context.broker, lease=context.lease)
        )

    def __call__(self) -> QueueCounts:
        """Of all workspaces; a little old where counting takes long. Raises Unavailable."""
        with self._lock:
            return self._counts()

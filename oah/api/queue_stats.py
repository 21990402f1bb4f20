"""Share queue counts and broker queries between request threads."""

import threading

from oah.api.context import ApiContext
from oah.ports.broker.protocol import Broker
from oah.services.monitoring.adaptive_cache import AdaptiveCache
from oah.services.monitoring.snapshots import QueueCounts, count_queue
from oah.services.monitoring.wait_reasons import DispatchState, read_dispatch_state


class DispatchStateReader:
    """Thread-safe reader of the broker's dispatch state, used to explain why runs are waiting.

    While the broker is unavailable, one thread probes it and the others return immediately. Otherwise connection
    timeouts could exhaust the request thread pool.
    """

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._lock = threading.Lock()
        self._unavailable = self._probing = False

    def __call__(self) -> DispatchState:
        """Return the dispatch state, or a result that marks the broker as unavailable."""
        with self._lock:
            if self._unavailable and self._probing:
                return DispatchState(unavailable=True)
            self._probing = True
        found = DispatchState(unavailable=True)
        try:
            found = read_dispatch_state(self._broker)
        finally:
            with self._lock:
                self._unavailable, self._probing = found.unavailable, False
        return found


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

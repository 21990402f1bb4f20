"""Supply a worker's evidence about suspects, and follow the verdicts on those that it executes."""

import threading
from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta

from oah.core.policy.recovery.suspects import is_suspect
from oah.errors import NotFound
from oah.ports.clock import Clock
from oah.ports.store.store import Store
from oah.worker.state.lease_table import LeaseTable


class Steadiness:
    """Measures how long the process has run without a stall, which tells a network cut from a frozen worker.

    A loop that waits for no store must call `tick` several times in a lease. Thread-safe.
    """

    def __init__(self, clock: Clock, lease: timedelta) -> None:
        self._clock = clock
        self._stall_seconds = lease.total_seconds() / 2
        self._lock = threading.Lock()
        self._since = self._ticked_at = clock.boottime()

    def tick(self) -> None:
        """Record that the process runs."""
        with self._lock:
            now = self._clock.boottime()
            if now - self._ticked_at > self._stall_seconds:
                self._since = now
            self._ticked_at = now

    def measure(self) -> timedelta:
        """Return the time since the last stall, or since the start."""
        with self._lock:
            now = self._clock.boottime()
            return timedelta(seconds=0 if now - self._ticked_at > self._stall_seconds else now - self._since)


def follow_suspects(table: LeaseTable, store: Store, on_cleared: Callable[[], None]) -> None:
    """Let the worker accept more runs once its suspect is cleared. Raises `Unavailable`."""
    for fence in table.list_suspects():
        with suppress(NotFound):
            run = store.runs.get_run(fence.run_id, None)
            if not is_suspect(run.recovery_attempts, run.recovery):
                table.clear_suspect(fence)
                on_cleared()

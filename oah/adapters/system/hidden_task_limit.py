"""Discover a limit on tasks (processes and threads) that the container cannot read.

Kubernetes sets `podPidsLimit` on the pod's cgroup, which is above the container's own. Whenever the number of tasks
nears a new high, the worker therefore starts idle threads for an instant, to prove that there is room for more.
"""

import _thread
import contextlib
import threading
import time
from collections.abc import Callable

from oah.core.policy.fleet.container_limits import TASK_RESERVE

_ASSUMED_TASKS = 256
_PROBE_THREADS = 4 * TASK_RESERVE
_LIMIT_VALID_SECONDS = 600
"""How long a discovered limit on tasks is trusted before the next probe.

Other containers of the pod share the limit, so the worker's part of it can grow again.
"""
_EXIT_SECONDS = 0.05


def count_startable_threads(most: int) -> int:
    """Return how many more threads can exist at once, up to `most`."""
    done = threading.Event()
    ended = threading.Semaphore(0)

    def idle() -> None:
        done.wait()
        ended.release()

    started = 0
    with contextlib.suppress(RuntimeError):
        while started < most:
            _thread.start_new_thread(idle, ())  # `Thread.start` would wait until each one is scheduled.
            started += 1
    done.set()
    for _ in range(started):
        ended.acquire(timeout=_EXIT_SECONDS)
    return started


class HiddenTaskLimit:
    """Finds the pod's limit on processes and threads by probing, and caches the result. Not thread-safe.

    A *probe* briefly starts idle threads. If the kernel refuses a thread, the probe has reached the limit.
    """

    def __init__(
        self, probe: Callable[[int], int] = count_startable_threads, monotonic: Callable[[], float] = time.monotonic
    ) -> None:
        self._probe = probe
        self._monotonic = monotonic
        self._proven = _ASSUMED_TASKS
        self._limit_valid_until = 0.0

    def find(self, current: int) -> int | None:
        """Return the limit on tasks, or None if no probe has recently reached it.

        `current` is the container's number of tasks. A new probe runs if `current` nears the number that is known to
        fit.
        """
        if self._monotonic() < self._limit_valid_until:
            return self._proven
        if current + 2 * TASK_RESERVE <= self._proven:
            return None
        started = self._probe(_PROBE_THREADS)
        self._proven = current + started
        if started == _PROBE_THREADS:
            return None
        self._limit_valid_until = self._monotonic() + _LIMIT_VALID_SECONDS
        return self._proven

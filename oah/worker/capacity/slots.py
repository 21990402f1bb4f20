"""Run assignments in a resizable pool of slot threads.

A slot becomes idle once the turn has ended and the agent is closed or kept warm. The settler records the outcome
separately. An assignment uses one thread, but occupies as many slots as its profile's weight.
"""

import queue
import threading
from collections.abc import Callable
from dataclasses import dataclass

from oah.runtime.threads import start_thread
from oah.worker.state.assignments import Assignment


@dataclass(frozen=True, slots=True)
class _Stop:
    """Sentinel that stops one slot thread."""


class Slots:
    """Thread-safe slot pool. Each slot thread calls `execute` and then `freed` for every assignment."""

    def __init__(
        self,
        count: int,
        *,
        execute: Callable[[Assignment], None],
        freed: Callable[[], None],
        crashed: Callable[[BaseException], None],
        weigh: Callable[[Assignment], int] = lambda assignment: 1,
    ) -> None:
        self._size = count
        self._execute = execute
        self._freed = freed
        self._crashed = crashed
        self._weigh = weigh
        self._queue: queue.SimpleQueue[Assignment | _Stop] = queue.SimpleQueue()
        self._lock = threading.RLock()
        self._all_idle = threading.Condition(self._lock)
        self._picked_up = threading.Event()
        self._working: list[Assignment] = []
        self._lent: set[int] = set()
        self._used = 0
        self._peak = 0
        self._threads = 0
        self._started = False
        self._thread_serial = 0

    def start(self) -> None:
        """Start the slot threads."""
        with self._lock:
            self._started = True
            self._adjust_threads()

    def resize(self, count: int) -> None:
        """Change the slot count. Busy slots close only after their work finishes."""
        with self._lock:
            self._size = count
            self._adjust_threads()

    def assign(self, assignment: Assignment) -> None:
        """Run an assignment, even if too few slots are idle because of its weight or a recent resize."""
        with self._lock:
            self._working.append(assignment)
            self._used += self._weigh(assignment)
            self._peak = max(self._peak, self._used)
            self._adjust_threads()
        self._queue.put(assignment)

    def wait_picked_up(self, timeout: float) -> None:
        """Wait until every assignment has reached a slot thread, for at most `timeout` seconds."""
        if not self._queue.empty():
            self._picked_up.clear()
            if not self._queue.empty():
                self._picked_up.wait(timeout)

    def lend(self, assignment: Assignment) -> bool:
        """Free a waiting run's slots but keep its thread. Return False if it has ended or already lent them."""
        with self._lock:
            if id(assignment) in self._lent or not any(each is assignment for each in self._working):
                return False
            self._lent.add(id(assignment))
            self._used -= self._weigh(assignment)
            self._adjust_threads()
            return True

    def reclaim(self, assignment: Assignment) -> None:
        """Reclaim an assignment's lent slots, unless it has ended."""
        with self._lock:
            if id(assignment) in self._lent:
                self._lent.discard(id(assignment))
                self._used += self._weigh(assignment)
                self._peak = max(self._peak, self._used)
                self._adjust_threads()

    @property
    def busy(self) -> int:
        """The number of assignments that hold slots."""
        with self._lock:
            return len(self._working) - len(self._lent)

    @property
    def size(self) -> int:
        """The number of open slots."""
        return self._size

    @property
    def used(self) -> int:
        """The number of occupied slots, counted by weight."""
        return self._used

    @property
    def idle(self) -> int:
        """The number of unoccupied slots."""
        with self._lock:
            return max(self._size - self._used, 0)

    @property
    def working(self) -> list[Assignment]:
        """All current assignments, including those that have lent their slots."""
        with self._lock:
            return list(self._working)

    def peak(self) -> int:
        """Return the peak slot usage since the previous call, and reset it."""
        with self._lock:
            peak, self._peak = self._peak, self._used
            return peak

    def wait_idle(self, timeout: float) -> bool:
        """Wait for all assignments to finish. Return False after `timeout` seconds."""
        with self._lock:
            return self._all_idle.wait_for(lambda: not self._working, timeout)

    def _adjust_threads(self) -> None:
        """Keep one thread per slot and per lending assignment, and at least one per assignment. Requires the lock."""
        if not self._started:
            return
        wanted = max(self._size + len(self._lent), len(self._working))
        if wanted == self._threads:
            return
        for _ in range(wanted - self._threads):
            self._thread_serial += 1
            start_thread(self._run, name=f"slot-{self._thread_serial}")
        for _ in range(self._threads - wanted):
            self._queue.put(_Stop())
        self._threads = wanted

    def _run(self) -> None:
        while True:
            item = self._queue.get()
            if not self._picked_up.is_set() and self._queue.empty():
                self._picked_up.set()
            if isinstance(item, _Stop):
                return
            try:
                self._execute(item)
            except Exception as error:  # noqa: BLE001 - the worker handles the crash
                self._crashed(error)
            finally:
                with self._lock:
                    self._working.remove(item)
                    self._used -= 0 if id(item) in self._lent else self._weigh(item)
                    self._lent.discard(id(item))
                    self._adjust_threads()
                    if not self._working:
                        self._all_idle.notify_all()
            self._freed()

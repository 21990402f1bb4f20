"""Do each Slack thread's work in order, without letting one thread wait for another."""

import logging
import threading
from collections import deque
from collections.abc import Callable

from oah.core.model.slack import Thread

log = logging.getLogger(__name__)


class ThreadQueues:
    """Thread-safe queues. Each has a Python thread only while it has work."""

    def __init__(self) -> None:
        self._queues: dict[Thread, deque[Callable[[], None]]] = {}
        self._changed = threading.Condition()

    def put(self, thread: Thread, work: Callable[[], None]) -> None:
        """Do some work after the thread's earlier work."""
        with self._changed:
            if thread not in self._queues:
                self._queues[thread] = deque()
                threading.Thread(target=self._drain, args=(thread,), name="slack-thread", daemon=True).start()
            self._queues[thread].append(work)

    def is_busy(self, thread: Thread) -> bool:
        """Return whether a thread has unfinished work."""
        with self._changed:
            return thread in self._queues

    def wait_until_empty(self, seconds: float) -> None:
        """Wait for all work to finish, for at most some seconds."""
        with self._changed:
            self._changed.wait_for(lambda: not self._queues, seconds)

    def _drain(self, thread: Thread) -> None:
        while True:
            with self._changed:
                if not self._queues[thread]:
                    del self._queues[thread]
                    self._changed.notify_all()
                    return
                work = self._queues[thread].popleft()
            try:
                work()
            except Exception:  # One thread's fault must not end its later work.
                log.exception("cannot handle the thread %s in %s", thread.root, thread.channel)

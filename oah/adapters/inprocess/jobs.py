"""In-memory queue for maintenance tasks. Losing it is safe, because SQL rows are the source of truth."""

import logging
import threading
from collections.abc import Callable
from datetime import timedelta

from oah.errors import OahError
from oah.ports.clock import Clock
from oah.ports.store.maintenance.jobs import TaskHandlers

log = logging.getLogger(__name__)

PAUSE_AFTER_ERROR = timedelta(seconds=5)
IDLE = timedelta(minutes=1)


class InlineJobQueue:
    """In-process `JobQueue`. Only one thread may call `perform`. `on_work` is called after each enqueue."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._due: dict[tuple[str, str], float] = {}
        self.on_work: Callable[[], None] = lambda: None

    def enqueue(self, task: str, subject: str, *, delay: timedelta | None = None) -> None:
        """Schedule a task. Duplicates are merged, keeping the earliest due time."""
        due = self._clock.monotonic() + (delay or timedelta(0)).total_seconds()
        with self._lock:
            self._due[task, subject] = min(due, self._due.get((task, subject), due))
        self.on_work()

    def perform(self, handlers: TaskHandlers, should_continue: Callable[[], bool]) -> timedelta:
        """Run each due task once, earliest first, and return the delay until the next is due."""
        for task, subject in self._pop_due():
            if not should_continue():
                break
            try:
                pause = handlers[task](subject)
            except OahError as error:
                log.warning("%s %s failed: %s", task, subject, error)
                pause = PAUSE_AFTER_ERROR
            except Exception:
                log.exception("%s %s failed", task, subject)
                pause = PAUSE_AFTER_ERROR
            if pause is not None:
                self.enqueue(task, subject, delay=pause)
        with self._lock:
            first = min(self._due.values(), default=None)
        return IDLE if first is None else timedelta(seconds=max(0.0, first - self._clock.monotonic()))

    def _pop_due(self) -> list[tuple[str, str]]:
        now = self._clock.monotonic()
        with self._lock:
            due = sorted((due_at, key) for key, due_at in self._due.items() if due_at <= now)
            for _, key in due:
                del self._due[key]
        return [key for _, key in due]

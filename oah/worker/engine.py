"""An engine: one thread that carries duties (claimer, settler), each when it has something to do.

On PostgreSQL each duty has an engine of its own; on SQLite, which has one writer, both share one: settle first, so that
slots are free again for the claim behind it.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import Protocol

from oah.runtime.component import ThreadComponent


class DispatchTask(Protocol):
    """Work without a thread of its own."""

    def pending(self) -> float | None:
        """Seconds until ``step`` has something to do (0: now); None: not before somebody wakes the engine."""

    def step(self) -> None:
        """One batch."""


class DispatchLoop(ThreadComponent):
    """Steps its duties in order, again and again; sleeps while none is pending."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self._tasks: Sequence[DispatchTask] = ()
        self._wakeup = threading.Event()
        self.progress_count = 0
        """Grows with every look at the duties, and whenever one of them that takes long says that it goes on."""
        self.stepping = False
        """Whether a duty is being carried out now."""

    def set_tasks(self, *tasks: DispatchTask) -> None:
        """Give it its duties, before ``start``."""
        self._tasks = tasks

    def wake(self) -> None:
        """Something may be pending now."""
        self._wakeup.set()

    def report_progress(self) -> None:
        """A duty that waits for something within a step, as long as it takes, still lives."""
        self.progress_count += 1

    def interrupt(self) -> None:
        """Let ``stop`` end the wait."""
        self._wakeup.set()

    def run(self) -> None:
        """Until ``stop``."""
        self.mark_started()
        while not self.stopping.is_set():
            self._wakeup.clear()
            self.progress_count += 1
            waits = [self._run_if_due(task) for task in self._tasks]
            soonest = min((wait for wait in waits if wait is not None), default=None)
            if soonest is None or soonest > 0:
                self._wakeup.wait(soonest)

    def _run_if_due(self, duty: DispatchTask) -> float | None:
        wait = duty.pending()
        if wait is None or wait > 0:
            return wait
        self.stepping = True
        try:
            duty.step()
        finally:
            self.stepping = False
            self.progress_count += 1
        return duty.pending()

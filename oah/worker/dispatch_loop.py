"""Run the claimer, which starts runs, and the settler, which records their outcomes, whenever they have work.

With PostgreSQL, each has its own loop. With SQLite, which allows one writer, they share a loop. The settler then runs
first to free capacity for the next claim.
"""

import threading
from collections.abc import Sequence
from typing import Protocol

from oah.runtime.component import ThreadComponent


class DispatchTask(Protocol):
    """A task run by a `DispatchLoop`."""

    def pending(self) -> float | None:
        """Return the seconds until `step` is due, or None to wait until the loop is woken."""

    def step(self) -> None:
        """Process one batch."""


class DispatchLoop(ThreadComponent):
    """Runs its tasks in order, sleeping while none is due."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self._tasks: Sequence[DispatchTask] = ()
        self._wakeup = threading.Event()
        self.progress_count = 0
        """Progress counter read by the liveness check."""
        self.stepping = False
        """Whether a task is currently running."""

    def add_tasks(self, *tasks: DispatchTask) -> None:
        """Add tasks after the earlier ones. Call this before `start`."""
        self._tasks = (*self._tasks, *tasks)

    def wake(self) -> None:
        """Wake the loop to check for work."""
        if not self._wakeup.is_set():
            self._wakeup.set()

    def report_progress(self) -> None:
        """Report progress from within a long step, so that the liveness check keeps passing."""
        self.progress_count += 1

    def interrupt(self) -> None:
        """Unblock the thread so that it can stop."""
        self._wakeup.set()

    def run(self) -> None:
        """Run tasks until stopped."""
        self.mark_started()
        while not self.stopping.is_set():
            self._wakeup.clear()
            self.progress_count += 1
            waits = [self._run_if_due(task) for task in self._tasks]
            soonest = min((wait for wait in waits if wait is not None), default=None)
            if soonest is None or soonest > 0:
                self._wakeup.wait(soonest)

    def _run_if_due(self, task: DispatchTask) -> float | None:
        wait = task.pending()
        if wait is None or wait > 0:
            return wait
        self.stepping = True
        try:
            task.step()
        finally:
            self.stepping = False
            self.progress_count += 1
        return task.pending()

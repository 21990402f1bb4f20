"""Take a turn's checkpoints in the background."""

import contextlib
import logging
import threading
from collections.abc import Iterable
from datetime import timedelta
from typing import Self

from oah.core.parsing.secret_mask import SecretMask
from oah.errors import OahError
from oah.ports.agent import Agent
from oah.ports.clock import Clock
from oah.ports.telemetry import Telemetry
from oah.runtime.threads import start_thread
from oah.worker.execution.session_files import AttemptFiles
from oah.worker.state.assignments import Assignment, SuspendedTurn

log = logging.getLogger(__name__)
_FIRST_DELAY_SHARE = 3
"""The first checkpoint is taken after the interval divided by this number.

It comes early because no other host can restore a new session until it has one.
"""


def export_checkpoint_age(assignments: Iterable[Assignment], clock: Clock, telemetry: Telemetry) -> None:
    """Report the most work, in seconds, that one of the running turns would lose with its worker."""
    times = [saved_at for each in assignments if (saved_at := each.saved_at) is not None]
    telemetry.gauge("oah_checkpoint_age_seconds", clock.monotonic() - min(times) if times else 0)


class TurnCheckpoints:
    """The checkpoint thread of one turn. No other thread saves the files until `stop` has returned."""

    def __init__(
        self,
        assignment: Assignment,
        files: AttemptFiles,
        agent: Agent,
        mask: SecretMask,
        clock: Clock,
        interval: timedelta,
    ) -> None:
        self._assignment = assignment
        self._files = files
        self._agent = agent
        self._mask = mask
        self._clock = clock
        self._interval_seconds = interval.total_seconds()
        self._stopped = threading.Event()
        self._failure: str | None = None

    def start(self) -> Self:
        """Take checkpoints until `stop` is called or the agent ends. An open question gets only one."""
        self._assignment.saved_at = self._clock.monotonic()
        self._thread = start_thread(self._repeat, name="checkpoints")
        return self

    def stop(self) -> str | None:
        """Wait for a checkpoint in progress, on which the next save builds. Return the latest failure, if any."""
        self._stopped.set()
        self._thread.join()
        self._assignment.saved_at = None
        return self._failure

    def _repeat(self) -> None:
        pause = self._interval_seconds / _FIRST_DELAY_SHARE
        delay = pause
        saved_wait: SuspendedTurn | None = None
        while not self._stopped.wait(delay) and self._agent.is_alive() and not self._assignment.is_stopped():
            due = self._clock.monotonic() + self._interval_seconds
            waiting = self._assignment.suspended
            if (waiting is not None and waiting is saved_wait) or self._take():
                saved_wait = waiting
                self._assignment.saved_at = due - self._interval_seconds
            delay = max(due - self._clock.monotonic(), pause)  # Pause even if it took longer than the interval.

    def _take(self) -> bool:
        try:
            self._files.save_live(self._agent.resume_info.session_ref)
        except Exception as error:
            run_id = self._assignment.fence.run_id
            log.warning("run %s: a checkpoint failed: %s", run_id, error, exc_info=not isinstance(error, OahError))
            self._failure = self._mask.text(str(error))
            with contextlib.suppress(OahError):  # The next failure tries again.
                self._files.report_unsaved(self._failure)
            return False
        return True

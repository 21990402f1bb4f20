"""Take a turn's checkpoints in the background, and prepare the attempt that continues an interrupted turn."""

from __future__ import annotations

import logging
import threading
from collections.abc import Sequence
from dataclasses import replace

from oah.core.model.run import Step
from oah.core.policy import continuation as policy
from oah.core.policy.sleep import find_answer
from oah.errors import OahError
from oah.ports.agent import Agent, AgentKind
from oah.worker.context import WorkerContext
from oah.worker.execution.session_files import AttemptFiles
from oah.worker.state.assignments import Assignment, CheckpointThread, SuspendedTurn

log = logging.getLogger(__name__)
_FIRST_DELAY_SHARE = 3
"""The first checkpoint is taken after the interval divided by this number.

It comes early because no other host can restore a new session until it has one.
"""


class TurnCheckpoints:
    """Starts and stops a turn's checkpoint thread. Called from slot threads, under the session's lease."""

    def __init__(self, context: WorkerContext, files: AttemptFiles) -> None:
        self._context = context
        self._files = files

    def prepare_notice(self, assignment: Assignment, agent: Agent, kind: str) -> None:
        """Replace the run's input with a notice if the agent's conversation ends with this run's interrupted turn."""
        started, place, found = assignment.started, assignment.place, agent.resume_info.open_turn
        if place is None or found is None or kind == AgentKind.WARM or assignment.finished_turn is not None:
            return
        if not policy.may_continue(started.run, started.reason, found, place.warnings):
            return
        steps, restored = self._read_steps(assignment), assignment.restored
        continuation = policy.plan_continuation(found, restored, steps)
        # Pass on the answer that woke a sleeping run only if the conversation is complete up to the call that it is
        # about. An older checkpoint would lack that call.
        answer = find_answer(steps, started.run.attempt) if policy.lacks_only_open_call(continuation, steps) else None
        if answer is not None:
            continuation = replace(continuation, unknown_steps=())
            assignment.approval = None if place.cwd_is_older else answer.approval
        assignment.notice = policy.write_notice(
            continuation,
            steps,
            new_cwd=place.cwd if restored is not None and restored.cwd != place.cwd else None,
            omitted=[path for path in place.omitted if not path.startswith("~/")],
            cwd_is_older=place.cwd_is_older,
            approved=None if answer is None else answer.approved,
        )
        try:
            self._context.store.conversations.record_continuation(assignment.fence, continuation)
        except OahError as error:
            log.warning("run %s: cannot record where the attempt continued: %s", started.run.id, error)

    def start(self, assignment: Assignment, agent: Agent) -> None:
        """Take checkpoints until `stop` is called or the agent ends. They also go on across questions."""
        if assignment.checkpoints is not None or not self._files.takes_checkpoints(assignment):
            return
        self._files.keep_restored(assignment)
        if interval := self._context.rules.checkpoint.total_seconds():
            stopped = threading.Event()
            arguments = (assignment, agent, stopped, interval)
            thread = threading.Thread(target=self._repeat, args=arguments, name="checkpoints", daemon=True)
            assignment.checkpoints = CheckpointThread(thread, stopped)
            thread.start()

    def stop(self, assignment: Assignment) -> None:
        """Wait for a checkpoint in progress. The next save needs its result, and reuses its uploads."""
        running, assignment.checkpoints = assignment.checkpoints, None
        if running is not None:
            running.stopped.set()
            running.thread.join()

    def _repeat(self, assignment: Assignment, agent: Agent, stopped: threading.Event, interval: float) -> None:
        clock = self._context.clock
        due = clock.monotonic() + interval / _FIRST_DELAY_SHARE
        saved_wait: SuspendedTurn | None = None
        while not stopped.wait(max(due - clock.monotonic(), 0)) and agent.is_alive() and not assignment.is_withdrawn():
            due, waiting = clock.monotonic() + interval, assignment.waited
            if (waiting is None or waiting is not saved_wait) and self._take(assignment, agent):
                saved_wait = waiting
            # Pause between checkpoints even if one took longer than the interval.
            due = max(due, clock.monotonic() + interval / _FIRST_DELAY_SHARE)

    def _take(self, assignment: Assignment, agent: Agent) -> bool:
        try:
            with self._files.pin(assignment):  # A waiting run has no slot thread that pins its directories.
                self._files.save_live(assignment, agent.resume_info.session_ref)
        except Exception as error:
            log.warning(
                "run %s: a checkpoint failed: %s",
                assignment.fence.run_id,
                error,
                exc_info=not isinstance(error, OahError),
            )
            assignment.checkpoint_error = assignment.mask.text(str(error))
            return False
        return True

    def _read_steps(self, assignment: Assignment) -> Sequence[Step]:
        try:
            return self._context.store.runs.list_steps(assignment.fence.run_id)
        except OahError as error:
            log.warning("run %s: the notice cannot name the interrupted calls: %s", assignment.fence.run_id, error)
            return ()

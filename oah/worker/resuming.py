"""Give slots back to runs whose question was answered or whose children have finished."""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence

from oah.core.model.ids import SessionId
from oah.core.model.run import ReadyClass
from oah.errors import InDoubt, Unavailable
from oah.ports.broker import ClaimedSession, FreeRequest, TargetPlacement
from oah.ports.questions import ResumedAnswer
from oah.ports.store import RunFence
from oah.worker.context import WorkerContext
from oah.worker.slots import Slots
from oah.worker.table import LeaseTable
from oah.worker.waiting import WaitingRuns
from oah.worker.work import Assignment

log = logging.getLogger(__name__)

StartedCallback = Callable[[Sequence[tuple[SessionId, int]]], None]


class RunResumer:
    """Resumes waiting runs from the claimer's thread."""

    def __init__(
        self,
        context: WorkerContext,
        table: LeaseTable,
        slots: Slots,
        waiting: WaitingRuns,
    ) -> None:
        self._context = context
        self._table = table
        self._slots = slots
        self._waiting = waiting

    def __call__(self, claimed: Sequence[ClaimedSession], started: StartedCallback) -> tuple[list[FreeRequest], bool]:
        """Resume claimed runs. Return the sessions to park again and whether SQL responded.

        After a SQL failure, the sessions stay claimable so that the resume is retried. `started` receives the resume
        events.
        """
        fences = [self._table.get_resuming_fence(claim.session_id, claim.token) for claim in claimed]
        waits = [(fence, self._waiting.get_step_number(fence.session_id)) for fence in fences if fence is not None]
        try:
            replies = self._context.store.questions.resume_answered(self._context.worker_id, waits)
        except (InDoubt, Unavailable) as error:
            log.warning("go on again: %s", error)
            return [
                FreeRequest(each.session_id, each.token, TargetPlacement.PARKED, ReadyClass.RESUME) for each in claimed
            ], False
        return [
            FreeRequest(claim.session_id, claim.token, TargetPlacement.PARKED)
            for claim, (fence, _), reply in zip(claimed, waits, replies, strict=True)
            if reply is None or not self._resume_assignment(claim, fence, reply, started)
        ], True

    def _resume_assignment(
        self, claim: ClaimedSession, fence: RunFence, resumed: ResumedAnswer, started: StartedCallback
    ) -> bool:
        """Give a resumed run a slot, unless it is being ended. Always returns True."""
        assignment = self._waiting.take(claim.session_id)
        if assignment is None or assignment.fence != fence:
            return True  # another thread is ending the run
        suspect = assignment.started.run.recovery_attempts > 0
        if self._table.set_running(fence, suspect=suspect) is None:
            assignment.lost = True
        if assignment.lent is not None:  # the turn is still running and only needs its slot back
            assignment.lent = None
            self._slots.reclaim(assignment)
        else:
            assignment.answer = resumed.answer or None  # empty if answered at the terminal
            self._context.telemetry.count("oah_questions_total", kind=_question_kind(assignment), outcome="answered")
            self._slots.assign(assignment)
        if resumed.event_number:
            started([(claim.session_id, resumed.event_number)])
        return True


def _question_kind(assignment: Assignment) -> str:
    assert assignment.waited is not None  # the run has an open question
    return assignment.waited.question.kind.value

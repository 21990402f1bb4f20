"""Put the runs that have waited long enough for an approval to sleep."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.ids import SessionId
from oah.core.model.run import Outcome, RunStatus
from oah.core.model.timeout import TimeoutReason
from oah.core.policy import sleep
from oah.errors import Unavailable
from oah.ports.store.types import Settlement
from oah.worker.context import WorkerContext
from oah.worker.control.drain import DrainController
from oah.worker.execution.retries import RetryPlanner
from oah.worker.state.assignments import Assignment, SuspendedTurn
from oah.worker.state.waiting_runs import WaitingRuns


@dataclass(frozen=True, slots=True, kw_only=True)
class SleepTimer:
    """Called once a second, from the thread that polls the waiting runs."""

    context: WorkerContext
    waiting: WaitingRuns
    drains: DrainController
    draining: Callable[[], bool]
    memory_pressure: Callable[[], bool]

    def __call__(self) -> None:
        """Start to stop each run that is due, and whose agent does nothing but wait."""
        due: dict[SessionId, tuple[Assignment, str]] = {}
        for assignment in self.waiting.all():
            turn = assignment.waited
            if turn is None or not self._is_due(assignment, turn) or not self._may_sleep(assignment):
                continue
            if (call := turn.agent.identify_only_call()) is not None:
                due[assignment.fence.session_id] = (assignment, call)
        if not due:
            return
        with contextlib.suppress(Unavailable):  # The runs stay awake, and the thread's other duties go on.
            for owner in self.context.store.owners.get_owners(list(due)):
                if not self.context.recover.fails_lost_runs(owner):  # `fail` allows no second attempt.
                    assignment, call = due[owner.session_id]
                    self.waiting.end(assignment, sleeps_on=call)

    def _is_due(self, assignment: Assignment, turn: SuspendedTurn) -> bool:
        place = assignment.place
        view = sleep.View(
            waited=timedelta(seconds=self.context.clock.monotonic() - turn.since),
            portable=place is not None and assignment.started.session.cwd is None and not place.state.pinned_location,
            memory_pressure=self.memory_pressure(),
            draining=self.draining(),
            drain_then=self.drains.named_action,
        )
        return sleep.is_due(view, self.context.rules.sleep)

    def _may_sleep(self, assignment: Assignment) -> bool:
        """Only the run's own turn can be continued. Only a worker can plan the retry after a wait timeout."""
        run, session = assignment.started.run, assignment.started.session
        is_own_turn = assignment.current_message is None and assignment.follow_up is None and not run.allows_command
        if not is_own_turn or assignment.is_withdrawn() or self.context.is_watched(session.id):
            return False
        timed_out = Settlement(assignment.fence, Outcome(RunStatus.TIMED_OUT, error=TimeoutReason.WAIT.error))
        retries = RetryPlanner(self.context.retry_rules, self.context.ids.random_fraction)
        return retries(timed_out, run, session.lane.profile, left=None).retry is None

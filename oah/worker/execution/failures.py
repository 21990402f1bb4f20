"""Build results for attempts that end abnormally: failed launches, late starts, drains and unkillable agents."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta

from oah.core.model.drain import AtDeadline
from oah.core.model.ids import SessionId
from oah.core.model.run import Outcome, RunError, RunStatus
from oah.core.model.session import HoldReason
from oah.core.model.timeout import TimeoutReason
from oah.errors import AgentError, OahError, Unavailable
from oah.ports.agent import Agent
from oah.ports.homes import FILES_MISSING
from oah.ports.store.protocol import Settlement
from oah.worker.context import WorkerContext
from oah.worker.state.assignments import (
    Assignment,
    ExecutionResult,
    FinishedAttempt,
    OrphanedAttempt,
    ReleasedAttempt,
    SleepingAttempt,
    UnansweredAttempt,
)
from oah.worker.state.warm_agents import WarmAgents

CLOSE_GRACE = timedelta(seconds=2)
"""Grace period for closing an agent after its turn."""

NOT_STARTED = ("deadline_passed", "host_away", FILES_MISSING)
"""Error codes for an expired lease, a missing PTY host and missing session files.

Nothing ran in these cases, so the run is released without counting a failure.
"""

_POSSIBLE_WORKER_FAULTS = ("spawn_failed", "home_unavailable", "worktree_failed", "upload_failed", "agent_error")


class FailureHandler:
    """Builds abnormal attempt results. `cordon` is called with a reason when an agent cannot be killed."""

    def __init__(self, context: WorkerContext, parked: WarmAgents, cordon: Callable[[str], None]) -> None:
        self._context = context
        self._warm_agents = parked
        self._cordon = cordon

    def close_warm_agent(self, session_id: SessionId) -> bool:
        """Close the session's warm agent, if any. Return False if processes remain."""
        try:
            warm = self._warm_agents.take(session_id)
        except AgentError:
            return False
        return warm is None or warm.close(CLOSE_GRACE)

    def handle_launch_error(self, assignment: Assignment, started_at: float, error: OahError) -> ExecutionResult:
        """Build the result for an agent that could not be launched."""
        if error.code in NOT_STARTED or (error.code in _POSSIBLE_WORKER_FAULTS and self._fails_checks()):
            return ReleasedAttempt(assignment.fence, assignment.ready_class)
        if isinstance(error, Unavailable):
            return OrphanedAttempt(assignment.fence, "host_lost")
        if error.code == "agent_unkillable":
            return self.handle_unkillable(assignment, started_at, "fresh")
        outcome = Outcome(RunStatus.FAILED, error=_to_run_error(error), agent="fresh")
        return FinishedAttempt(
            Settlement(assignment.fence, outcome), assignment.ready_class, self.elapsed_since(started_at)
        )

    def should_release(self, error_code: str | None) -> bool:
        """Return whether a turn's program did not start, through no fault of the run."""
        return error_code in NOT_STARTED or (error_code == "spawn_failed" and self._fails_checks())

    def _fails_checks(self) -> bool:
        """Run the worker's preflight checks, and return whether any fails.

        A failed check stops claiming, so this worker does not take a released run straight back.
        """
        preflight = self._context.preflight
        return preflight is not None and bool(preflight.check())

    def handle_late_start(self, assignment: Assignment, started_at: float, reason: TimeoutReason) -> ExecutionResult:
        """Time out a run whose time limit passed before its agent was launched.

        The session's warm agent is closed, because a worker can keep an agent warm only after a turn.
        """
        if not self.close_warm_agent(assignment.fence.session_id):
            return self.handle_unkillable(assignment, started_at, "")
        outcome = Outcome(RunStatus.TIMED_OUT, error=reason.error, agent="")
        return FinishedAttempt(
            Settlement(assignment.fence, outcome), assignment.ready_class, self.elapsed_since(started_at)
        )

    def handle_agent_error(
        self, assignment: Assignment, agent: Agent, kind: str, started_at: float, error: AgentError
    ) -> ExecutionResult:
        """Close the agent and fail the attempt before its first turn."""
        if not agent.close(CLOSE_GRACE):
            return self.handle_unkillable(assignment, started_at, kind)
        outcome = Outcome(RunStatus.FAILED, error=_to_run_error(error), agent=kind)
        return FinishedAttempt(
            Settlement(assignment.fence, outcome), assignment.ready_class, self.elapsed_since(started_at)
        )

    def handle_drain(
        self, assignment: Assignment, started_at: float, kind: str, *, question_open: bool
    ) -> ExecutionResult:
        """Build the result for a turn interrupted by a drain, or for a run that falls asleep.

        Unless the drain specifies an action, the recovery policy decides about a waiting run whose agent may have
        received an answer. A run that has resumed with an answer counts as running.
        """
        if assignment.sleeps_on is not None and assignment.waited is not None:
            return SleepingAttempt(assignment.fence, assignment.waited.number, assignment.sleeps_on)
        self.count_kill("drain")
        if assignment.drained is AtDeadline.FAIL:
            error = RunError("worker_drained", "the run did not finish before its worker's drain deadline")
            outcome = Outcome(RunStatus.FAILED, error=error, agent=kind or "fresh")
            return FinishedAttempt(
                Settlement(assignment.fence, outcome), assignment.ready_class, self.elapsed_since(started_at)
            )
        if question_open and assignment.drained is None and assignment.answer is None:
            if assignment.unanswered:
                return UnansweredAttempt(assignment.fence, assignment.ready_class)
            return OrphanedAttempt(assignment.fence, "worker_drained")
        return ReleasedAttempt(assignment.fence, assignment.ready_class)

    def handle_unkillable(self, assignment: Assignment, started_at: float, kind: str) -> ExecutionResult:
        """Fail the run, hold the session and cordon the worker because the agent's processes cannot be killed."""
        self.count_kill("unkillable")
        self._cordon(f"the agent of session {assignment.fence.session_id} cannot be killed")
        error = RunError("agent_unkillable", "the agent's process tree could not be killed; the session is held")
        outcome = Outcome(RunStatus.FAILED, error=error, agent=kind or "fresh")
        settlement = Settlement(assignment.fence, outcome, keep_owner=False, hold=HoldReason.UNKILLABLE)
        return FinishedAttempt(settlement, assignment.ready_class, self.elapsed_since(started_at))

    def count_kill(self, reason: str) -> None:
        """Increment the counter of killed agents."""
        self._context.telemetry.count("oah_agents_killed_total", reason=reason)

    def elapsed_since(self, started_at: float) -> float:
        """Return the seconds elapsed since a monotonic timestamp."""
        return max(self._context.clock.monotonic() - started_at, 0.0)


def _to_run_error(error: OahError) -> RunError:
    return RunError(error.code, f"{error.message}; {error.hint}" if error.hint else error.message)

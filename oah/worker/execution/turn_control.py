"""Provide an active turn with stop requests, idle checks, automatic answers and output forwarding."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import timedelta

from oah.core.dialogue.terminal.live_output import LIMIT_NOTICE
from oah.core.model.question import Question
from oah.core.model.step import StepKind, StepReport
from oah.core.model.timeout import TimeoutReason
from oah.core.policy import auto_answer
from oah.core.policy.step_tracker import select_step_timeout
from oah.ports.store.protocol import OutputChunk
from oah.worker.dispatch.settler import Settler
from oah.worker.execution.secrets import mask_question
from oah.worker.state.assignments import Assignment, AutoAnswer
from oah.worker.state.lease_table import LeaseEntry


@dataclass(slots=True)
class WorkerTurnControl:
    """Implements `TurnControl`. `policy` combines the profile's and the workspace's auto-answer rules."""

    entry: LeaseEntry
    assignment: Assignment
    settler: Settler
    limit: int
    boottime: Callable[[], float]
    refresh_deadlines: Callable[[], None]
    policy: auto_answer.Rules = auto_answer.ASK_ALWAYS
    asked_at: float | None = None
    stops_when_withdrawn: bool = False
    """Whether a drain or a lost lease counts as a stop request.

    This is set for repository steps. Those events close only the agent, not a setup or check command.
    """
    abandons_turn: bool = False
    """Set to cancel the turn, but not its run."""
    stops_at_limit: bool = False
    """Whether a reached usage limit stops the work.

    This is set only for the agent's turns, because a check or a push sends no model requests.
    """

    def cancel_requested(self) -> bool:
        """Return whether the run was asked to stop for a reason other than a timeout or lease loss.

        With `stops_when_withdrawn`, a drain or a lost lease also counts as a request to stop.
        """
        if self.abandons_turn or (self.stops_when_withdrawn and self.assignment.is_withdrawn()):
            return True
        if self.stops_at_limit and (requests := self.assignment.requests) is not None and requests.must_interrupt():
            return True
        return self.entry.cancel_requested and self.overdue() is None and not self.assignment.is_lost()

    def kill_after(self) -> timedelta | None:
        """Return the requested delay between cancellation and a forced kill."""
        return timedelta(0) if self.stops_when_withdrawn and self.assignment.is_withdrawn() else self.entry.kill_after

    def overdue(self) -> TimeoutReason | None:
        """Return the timeout that the leader detected or that an open step of the agent has reached, if any."""
        reason = TimeoutReason.from_stop_reason(self.entry.stop_reason)
        run, steps = self.assignment.started.run, self.assignment.steps
        if reason or self.entry.cancel_requested:
            return reason or steps.overdue(None, self.boottime())
        return steps.overdue(run.step_timeout, self.boottime(), model_timeout=select_step_timeout(run, StepKind.MODEL))

    def idle_for(self, seen: timedelta) -> timedelta | None:
        """Return the idle time, or None until a new liveness mark has completed.

        Steps, progress calls and waits are recorded in SQL, so only a fresh mark can rule out such activity.
        """
        if (requests := self.assignment.requests) is not None and requests.is_held():
            return timedelta(0)
        now = self.boottime()
        if self.asked_at is None:
            self.asked_at = now
            self.refresh_deadlines()
        if self.entry.sql_at < self.asked_at:
            return None
        self.asked_at = None
        activity = (self.entry.last_activity_at, self.assignment.steps.last_report_at)
        return min([seen, *(timedelta(seconds=max(now - at, 0.0)) for at in activity if at is not None)])

    def answer(self, question: Question) -> str | None:
        """Return an automatic answer and queue its event, or return None if a person must answer."""
        decision = auto_answer.decide(question, self.policy)
        if isinstance(decision, auto_answer.AskUser):
            return None
        how = "denied" if isinstance(decision, auto_answer.Deny) else "allowed"
        question = mask_question(question, self.assignment.mask)
        self.settler.queue_answer(AutoAnswer(self.assignment.fence, question, decision.choice, decision.rule, how))
        return decision.choice

    def on_step(self, report: StepReport) -> None:
        """Queue the start or end of a tool or model call for recording."""
        mask = self.assignment.mask
        report = replace(report, name=mask.text(report.name), data=mask.data(report.data))
        self.settler.queue_steps(self.assignment.fence, self.assignment.steps.report(report, self.boottime()))

    def on_output(self, text: str) -> None:
        """Queue output for recording, up to the per-attempt byte limit, where a notice ends it."""
        size = len(text.encode("utf-8", "replace"))
        if not text or self.assignment.output_bytes > self.limit or self.assignment.held_result is not None:
            return
        self.assignment.output_bytes += size
        if self.assignment.output_bytes > self.limit:
            text = LIMIT_NOTICE
        self.settler.queue_output(OutputChunk(self.assignment.fence, self.assignment.mask.text(text)))

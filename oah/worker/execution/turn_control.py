"""Provide an active turn with stop requests, idle checks, automatic answers and output forwarding."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta

from oah.core.dialogue.terminal.live_output import LIMIT_NOTICE
from oah.core.model.question import Question
from oah.core.model.step import StepReport
from oah.core.model.timeout import TimeoutReason
from oah.core.policy import auto_answer as answers
from oah.ports.store.protocol import OutputChunk
from oah.worker.dispatch.settler import Settler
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
    mark_now: Callable[[], None]
    policy: answers.Rules = answers.ASK_ALWAYS
    asked_at: float | None = None

    def cancel_requested(self) -> bool:
        """Return whether the run was asked to stop for a reason other than a timeout or lease loss."""
        return self.entry.cancel_requested and self.overdue() is None and not self.assignment.is_lost()

    def kill_after(self) -> timedelta | None:
        """Return the requested delay between cancellation and a forced kill."""
        return self.entry.kill_after

    def overdue(self) -> TimeoutReason | None:
        """Return the timeout detected by the leader, if any."""
        return TimeoutReason.from_stop_reason(self.entry.stop_reason)

    def idle_for(self, seen: timedelta) -> timedelta | None:
        """Return the idle time, or None until a new liveness mark has completed.

        Steps, progress calls and waits are recorded in SQL, so only a fresh mark can rule out such activity.
        """
        now = self.boottime()
        if self.asked_at is None:
            self.asked_at = now
            self.mark_now()
        if self.entry.sql_at < self.asked_at:
            return None
        self.asked_at = None
        last_activity_at = self.entry.heard_at
        return seen if last_activity_at is None else min(seen, timedelta(seconds=max(now - last_activity_at, 0.0)))

    def answer(self, question: Question) -> str | None:
        """Return an automatic answer and queue its event, or return None if a person must answer."""
        decision = answers.decide(question, self.policy)
        if isinstance(decision, answers.AskUser):
            return None
        how = "denied" if isinstance(decision, answers.Deny) else "allowed"
        self.settler.queue_answer(AutoAnswer(self.assignment.fence, question, decision.choice, decision.rule, how))
        return decision.choice

    def on_step(self, report: StepReport) -> None:
        """Count a tool or model call as activity."""
        self.entry.heard_at = self.boottime()

    def on_output(self, text: str) -> None:
        """Queue output for recording, up to the per-attempt byte limit, where a notice ends it."""
        size = len(text.encode("utf-8", "replace"))
        if not text or self.assignment.said > self.limit:
            return
        self.assignment.said += size
        if self.assignment.said > self.limit:
            text = LIMIT_NOTICE
        self.settler.queue_output(OutputChunk(self.assignment.fence, text))

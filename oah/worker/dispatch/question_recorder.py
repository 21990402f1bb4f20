"""Record agent questions and automatic answers from the settler's thread."""

import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import timedelta

from oah.core.model.ids import SessionId
from oah.errors import RequestError
from oah.ports.agent import Agent
from oah.ports.store.protocol import RunFence
from oah.ports.store.runs.questions import NewQuestion
from oah.ports.store.store import Store
from oah.ports.telemetry import Telemetry
from oah.services.dispatch.settle import SettledSession, SettleRuns
from oah.worker.rules import ProfileRules
from oah.worker.state.assignments import AutoAnswer, SuspendedAttempt
from oah.worker.state.lease_table import LeaseTable
from oah.worker.state.waiting_runs import WaitingRuns


class QuestionRecorder:
    """Writes questions and automatic answers to SQL. Retry the writes after `Unavailable`."""

    def __init__(
        self,
        table: LeaseTable,
        waiting: WaitingRuns,
        service: SettleRuns,
        *,
        profile: Callable[[str], ProfileRules],
        store: Store,
        telemetry: Telemetry,
    ) -> None:
        self._profile = profile
        self._store = store
        self._telemetry = telemetry
        self._table = table
        self._waiting = waiting
        self._service = service
        self._lock = threading.Lock()
        self._answers: deque[AutoAnswer] = deque()

    @property
    def pending(self) -> bool:
        """Whether any automatic answers have yet to be recorded."""
        return bool(self._answers)

    def announce(self, item: SuspendedAttempt) -> None:
        """Count a run as waiting before its question is recorded, so that no new run takes its place. Thread-safe."""
        self._waiting.announce(item.assignment)

    def queue_answer(self, answered: AutoAnswer) -> None:
        """Queue an automatic answer for recording. Thread-safe."""
        with self._lock:
            self._answers.append(answered)

    def flush_answers(self, on_events: Callable[[Sequence[tuple[SessionId, int]]], None]) -> None:
        """Write one event per queued answer, calling `on_events` after each commit."""
        while self._answers:
            each = self._answers[0]
            data = {"by": "policy", "rule": each.rule, "how": each.how, "choice": each.choice}
            question = {"name": each.question.name, "kind": each.question.kind.value, "text": each.question.text}
            number = 0
            with suppress(RequestError):  # The answer was given, and only its event is lost.
                number = self._store.questions.record_auto_answer(each.fence, {**data, "question": question})
            with self._lock:
                self._answers.popleft()
            self._telemetry.count("oah_questions_total", kind=each.question.kind.value, outcome=each.how)
            if number:
                on_events([(each.fence.session_id, number)])

    def record_questions(
        self, items: Sequence[SuspendedAttempt], refused: Callable[[RunFence, Agent | None], None]
    ) -> list[SettledSession]:
        """Mark runs as waiting for an answer, and return their sessions to be parked in Redis."""
        replies = self._service.record_questions([self._build_record(item) for item in items])
        ended: list[SettledSession] = []
        for item, reply in zip(items, replies, strict=True):
            if not reply.after.applied:
                self._waiting.withdraw(item.fence.session_id)
                refused(item.fence, item.suspended.agent)
                continue
            kind = item.suspended.question.kind.value
            self._telemetry.count("oah_questions_total", kind=kind, outcome="asked")
            item.suspended.number = reply.number
            self._waiting.put(item.assignment)
            self._table.set_waiting(item.fence)
            ended.append(SettledSession(item.fence.session_id, item.fence.token, reply.after, parked=True, waits=True))
        return ended

    def _build_record(self, item: SuspendedAttempt) -> NewQuestion:
        suspended = item.suspended
        return NewQuestion(
            item.fence, suspended.key, _summarize_question(item), suspended.question.to_dict(), self._wait_timeout(item)
        )

    def _wait_timeout(self, item: SuspendedAttempt) -> timedelta:
        return self._profile(item.assignment.started.session.lane.profile).wait_timeout


def _summarize_question(item: SuspendedAttempt) -> str:
    """Summarize a question in one line."""
    question = item.suspended.question
    first = next((line.strip() for line in question.text.splitlines() if line.strip()), "")
    return f"{question.kind.value}: {first}"[:500]

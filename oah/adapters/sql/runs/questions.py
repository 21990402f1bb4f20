"""Store agent questions. The run waits without a slot until its question is answered, which can happen only once.

A question is a wait step with `data.question`, an idempotency key in `data.key` and, later, `data.answer`.
A worker that is about to release the run sets `data.withdrawn`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from sqlalchemy import select, update

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import now
from oah.adapters.sql.db.decoding import skip_unreadable
from oah.adapters.sql.db.rows import STEP_COLUMNS, step_from_row
from oah.adapters.sql.db.text import require_storable, sanitize_text
from oah.adapters.sql.db.transaction import Transaction, build_write_result, pick_columns
from oah.adapters.sql.runs import sleep, transitions
from oah.adapters.sql.runs.attempts import MISSING_SESSION_STATE, release_attempt
from oah.adapters.sql.runs.children import find_runs_with_live_children
from oah.adapters.sql.runs.runs import find_fenced_run
from oah.adapters.sql.runs.steps import (
    StepRepository,
    append_run_event,
    find_open_question,
    insert_step,
    record_activity,
    set_parked,
    update_step,
)
from oah.adapters.sql.schema.runs import run_steps
from oah.adapters.sql.webhooks.outbox import enqueue_question
from oah.core.model.ids import RunId, SessionId, WorkerId
from oah.core.model.runs.event import EventType
from oah.core.model.runs.run import Run, RunStatus, Step
from oah.core.model.runs.step import MESSAGE_WAIT, StepKind, StepOutcome
from oah.core.model.storage.checkpoint import ASLEEP_KEY, CHECKPOINT_KEY, HOOKS_KEY
from oah.errors import Conflict
from oah.ports.store.runs.questions import TERMINAL_ACTOR, NewQuestion, RecordedQuestion, ResumedAnswer
from oah.ports.store.runs.steps import NewStep, RunCaller
from oah.ports.store.types import RunFence, RunTransitionResult


class QuestionRepository(StepRepository):
    """Repository for agent questions and their answers."""

    def record_questions(self, questions: Sequence[NewQuestion]) -> list[RecordedQuestion]:
        """Record questions in one transaction, deduplicating repeated calls by key."""
        if not questions:
            return []
        with self._transaction(each.fence.session_id for each in questions) as transaction:
            return [self._record_question(transaction, each) for each in questions]

    def _record_question(self, transaction: Transaction, request: NewQuestion) -> RecordedQuestion:
        fence = request.fence
        run = find_fenced_run(transaction, fence)
        if run is None:
            self._telemetry.count("oah_writes_refused_total", write="wait")
            queue_state = transaction.hot.read_queue_states([fence.session_id]).get(
                fence.session_id, MISSING_SESSION_STATE
            )
            return RecordedQuestion(build_write_result(queue_state, applied=False))
        number, event = _open_question(transaction, run, request)
        queue_state = transaction.read_queue_state(fence.session_id)
        return RecordedQuestion(
            build_write_result(queue_state, applied=True, status=RunStatus.WAITING_TOOL, number=event), number
        )

    def get_open_question(self, caller: RunCaller) -> Step | None:
        """Return the run's latest open wait step if it is a question."""
        with self._fenced_run(caller, active=False):
            pass
        step = self.get_open_waits([caller.run_id]).get(caller.run_id)
        return step if step is not None and "question" in step.data else None

    def answer_question(
        self, caller: RunCaller, number: int, answer: str, *, reason: str | None = None
    ) -> WorkerId | None:
        """Store an answer and return the run's worker.

        This clears the question's deadline, so it cannot time out while the run waits to resume.
        """
        require_storable(answer=answer, reason=reason)
        with self._fenced_run(caller, active=False) as (transaction, run):
            step = find_open_question(transaction, run)
            if run.status is not RunStatus.WAITING_TOOL or step is None:
                raise Conflict(f"the run is {run.status} and is not waiting for an answer", code="run_not_waiting")
            if step.number != number:
                raise Conflict(
                    f"question {number} is closed; the current question is {step.number}", code="question_over"
                )
            if "answer" in step.data:
                raise Conflict(_format_already_answered(number, step.data["answer"]), code="already_answered")
            if "withdrawn" in step.data and caller.by != TERMINAL_ACTOR:
                raise Conflict(
                    f"question {number} was withdrawn because the run's worker is stopping",
                    code="question_over",
                    hint="if the run starts again, answer its new question",
                )
            answer_data = {"text": answer, "by": caller.by, "at": transaction.now_iso()}
            answer_data |= {} if reason is None else {"reason": reason}
            update_step(
                transaction, run.id, number, {"data": {**step.data, "answer": answer_data}, "deadline_at": None}
            )
            details = {"workspace_id": run.workspace_id, "question": number, **_build_choice_data(step, answer)}
            for choice in step.data.get("question", {}).get("choices", ()):
                if str(choice.get("key")) == answer:
                    details["label"] = choice.get("words")
            write_audit_entries(transaction.connection, [build_audit_entry(caller.by, "run.answered", run.id, details)])
            return run.worker_id

    def withdraw_question(self, fence: RunFence, number: int) -> bool:
        """Mark an open question as withdrawn, unless it has an answer."""
        with self._transaction([fence.session_id]) as transaction:
            run = find_fenced_run(transaction, fence)
            step = None if run is None else find_open_question(transaction, run)
            if step is None or step.number != number or "answer" in step.data:
                return False
            update_step(transaction, fence.run_id, number, {"data": {**step.data, "withdrawn": True}})
            return True

    def resume_answered(self, worker_id: WorkerId, waits: Sequence[tuple[RunFence, int]]) -> list[ResumedAnswer | None]:
        """Resume runs whose waits have been satisfied, in one transaction."""
        if not waits:
            return []
        with self._transaction(fence.session_id for fence, _ in waits) as transaction:
            return [self._resume_answered(transaction, worker_id, *each) for each in waits]

    def _resume_answered(
        self, transaction: Transaction, worker_id: WorkerId, fence: RunFence, number: int
    ) -> ResumedAnswer | None:
        run = find_fenced_run(transaction, fence)
        if run is None or run.worker_id != worker_id:
            self._telemetry.count("oah_writes_refused_total", write="resume")
            return None
        step = _find_step(transaction, run, number)
        answer_data = None if step is None else _find_answer(transaction, run, step)
        if step is None or answer_data is None:
            return None
        resumed = ResumedAnswer(answer_data["text"], answer_data["by"], reason=answer_data.get("reason"))
        if step.ended_at is not None:
            return resumed if run.status is RunStatus.RUNNING else None
        _end_waits(transaction, run)
        record_activity(transaction, run)
        set_parked(transaction, fence, parked=False)
        data = {"by": answer_data["by"], "question": number, **_build_choice_data(step, answer_data["text"])}
        return replace(resumed, event_number=transitions.resume(transaction, run, data))

    def record_sleep(
        self, fence: RunFence, number: int, call: str, *, has_hooks: bool = False, checkpoint: str = ""
    ) -> RunTransitionResult:
        """See ports.store.questions.QuestionStore."""
        with self._transaction([fence.session_id]) as transaction:
            run = find_fenced_run(transaction, fence)
            step = None if run is None else _find_step(transaction, run, number)
            if run is None or step is None:
                return build_write_result(MISSING_SESSION_STATE, applied=False)
            data = {**step.data, ASLEEP_KEY: call, HOOKS_KEY: has_hooks, CHECKPOINT_KEY: checkpoint}
            update_step(transaction, run.id, number, {"data": data})
            status, event = run.status, 0
            if status is RunStatus.WAITING_TOOL and "withdrawn" not in step.data:
                sleep.fall_asleep(transaction, run)
            else:
                released = release_attempt(transaction, fence)
                status, event = RunStatus(released.status or status), released.number
            queue_state = transaction.read_queue_state(fence.session_id)
        return build_write_result(queue_state, applied=True, status=status, number=event)

    def wake_runs(self, *, limit: int, everyone: bool = False) -> list[tuple[SessionId, int]]:
        """See ports.store.questions.QuestionStore."""
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            due = connection.execute(sleep.select_due(everyone=everyone).limit(limit)).all()
        if not due:
            return []
        woken = []
        with self._transaction(SessionId(row.session_id) for row in due) as transaction:
            for row in due:
                with skip_unreadable():  # The run and its session's holds are decoded before the first write.
                    if number := sleep.wake(transaction, RunId(row.id), everyone=everyone):
                        woken.append((SessionId(row.session_id), number))
        return woken

    def list_tied_workers(self) -> set[WorkerId]:
        """See ports.store.questions.QuestionStore."""
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            return {WorkerId(row.worker_id) for row in connection.execute(sleep.select_tied_workers())}

    def record_auto_answer(self, fence: RunFence, data: Mapping[str, Any]) -> int:
        """Append an answer event and return its number, or 0 if the fence no longer matches."""
        with self._transaction([fence.session_id]) as transaction:
            run = find_fenced_run(transaction, fence)
            return 0 if run is None else append_run_event(transaction, run, EventType.RUN_ANSWERED, data)


def _open_question(transaction: Transaction, run: Run, request: NewQuestion) -> tuple[int, int]:
    """Record a question and return its step and event numbers. The event number is 0 for a duplicate."""
    before = find_open_question(transaction, run)
    if before is not None and before.data.get("key") == request.key:
        return before.number, 0
    question = dict(request.question)
    reason = sanitize_text(request.reason)
    wait = NewStep(StepKind.WAIT, reason, data={"question": question, "key": request.key})
    # Skip the step limit: a run that has used up its steps must not fail the worker's whole batch.
    step = insert_step(transaction, run, wait, request.timeout, bounded=False)
    set_parked(transaction, request.fence, parked=True)
    deadline = None if step.deadline_at is None else step.deadline_at.isoformat()
    data = {"reason": reason, "question": {**question, "number": step.number, "deadline": deadline}}
    event_number = transitions.wait(transaction, run, data)
    enqueue_question(transaction, run, event_number)
    return step.number, event_number


def _find_step(transaction: Transaction, run: Run, number: int) -> Step | None:
    c = run_steps.c
    conditions = (c.run_id == run.id, c.number == number, c.attempt == run.attempt)
    row = transaction.connection.execute(select(*pick_columns(run_steps, STEP_COLUMNS)).where(*conditions)).first()
    return None if row is None else step_from_row(row)


def _find_answer(transaction: Transaction, run: Run, step: Step) -> dict[str, Any] | None:
    """Return the step's answer, or an empty answer if it waits for children and all have ended."""
    found: dict[str, Any] | None = step.data.get("answer")
    awaits_children = "children" in step.data and MESSAGE_WAIT not in step.data
    if found is None and awaits_children and not find_runs_with_live_children(transaction.connection, [run.id]):
        return {"text": "", "by": "children"}
    return found


def _format_already_answered(number: int, answer_data: Mapping[str, Any]) -> str:
    if answer_data.get("by") != TERMINAL_ACTOR:
        return f"question {number} has already been answered"
    return f"question {number} is no longer on screen: it was answered at the terminal or dismissed by the program"


def _end_waits(transaction: Transaction, run: Run) -> None:
    c = run_steps.c
    waits = (c.run_id == run.id, c.attempt == run.attempt, c.kind == StepKind.WAIT.value, c.ended_at.is_(None))
    ended = {"ended_at": now(), "outcome": StepOutcome.COMPLETED.value}
    transaction.connection.execute(update(run_steps).where(*waits).values(**ended))


def _build_choice_data(step: Step, answer: str) -> dict[str, Any]:
    """Return event data with the selected choice. Free-text answers are left out of events."""
    keys = {str(each.get("key")) for each in step.data.get("question", {}).get("choices", ())}
    return {"choice": answer} if answer in keys else {}

"""Store agent questions. The run waits without a slot until its question is answered, which can happen only once.

A question is a wait step with `data.question`, an idempotency key in `data.key` and, later, `data.answer`.
A worker that is about to release the run sets `data.withdrawn`.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.db.decoding import skip_unreadable
from oah.adapters.sql.db.rows import step_from_row
from oah.adapters.sql.db.text import require_storable, sanitize_text
from oah.adapters.sql.db.transaction import HotTransaction, NewEvent, build_write_result
from oah.adapters.sql.runs import sleep, transitions
from oah.adapters.sql.runs.attempts import MISSING_SESSION_STATE, release_attempt
from oah.adapters.sql.runs.children import find_runs_with_live_children
from oah.adapters.sql.runs.fences import is_active
from oah.adapters.sql.runs.runs import find_fenced_run, find_fenced_runs
from oah.adapters.sql.runs.steps import (
    READ_STEP,
    StepRepository,
    defer_open_wait,
    defer_step,
    end_waits,
    find_open_question,
    record_activity,
    set_parked,
    update_step,
)
from oah.adapters.sql.webhooks.outbox import enqueue_questions
from oah.core.model.ids import RunId, SessionId, WorkerId
from oah.core.model.runs.event import EventType
from oah.core.model.runs.run import RunStatus, Step
from oah.core.model.runs.step import MESSAGE_WAIT, StepKind
from oah.core.model.storage.checkpoint import ASLEEP_KEY, CHECKPOINT_KEY, HOOKS_KEY
from oah.errors import Conflict
from oah.ports.store.runs.questions import TERMINAL_ACTOR, NewQuestion, RecordedQuestion, ResumedAnswer
from oah.ports.store.runs.steps import NewStep, RunCaller
from oah.ports.store.types import RunFence, RunTransitionResult


class QuestionRepository(StepRepository):
    """Repository for agent questions and their answers. Implements `QuestionStore`, which documents the methods."""

    def record_questions(self, questions: Sequence[NewQuestion]) -> list[RecordedQuestion]:
        if not questions:
            return []
        with self._hot_transaction(each.fence.session_id for each in questions) as transaction:
            batches = _split_at_repeats(questions, lambda each: each.fence.run_id)
            return [*self._record_questions(transaction, batch) for batch in batches]

    def _record_questions(self, transaction: HotTransaction, requests: Sequence[NewQuestion]) -> list[RecordedQuestion]:
        opened = _open_questions(transaction, requests)
        queue_states = transaction.hot.read_queue_states(sorted({each.fence.session_id for each in requests}))
        recorded = []
        for request in requests:
            state = queue_states.get(request.fence.session_id, MISSING_SESSION_STATE)
            if request.fence in opened:
                step_number, event_number = opened[request.fence]
                after = build_write_result(state, applied=True, status=RunStatus.WAITING_TOOL, number=event_number)
                recorded.append(RecordedQuestion(after, step_number))
            else:
                self._telemetry.count("oah_writes_refused_total", write="wait")
                recorded.append(RecordedQuestion(build_write_result(state, applied=False)))
        return recorded

    def get_open_question(self, caller: RunCaller) -> Step | None:
        with self._fenced_run(caller, active=False):
            pass
        step = self.get_open_waits([caller.run_id]).get(caller.run_id)
        return step if step is not None and "question" in step.data else None

    def answer_question(
        self, caller: RunCaller, number: int, answer: str, *, reason: str | None = None
    ) -> WorkerId | None:
        # The answer clears the question's deadline, so it cannot time out while the run waits to resume.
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
        with self._transaction([fence.session_id]) as transaction:
            run = find_fenced_run(transaction, fence)
            step = None if run is None else find_open_question(transaction, run)
            if step is None or step.number != number or "answer" in step.data:
                return False
            update_step(transaction, fence.run_id, number, {"data": {**step.data, "withdrawn": True}})
            return True

    def resume_answered(self, worker_id: WorkerId, waits: Sequence[tuple[RunFence, int]]) -> list[ResumedAnswer | None]:
        if not waits:
            return []
        with self._hot_transaction(fence.session_id for fence, _ in waits) as transaction:
            batches = _split_at_repeats(waits, lambda wait: wait[0].run_id)
            return [*self._resume_answered(transaction, worker_id, batch) for batch in batches]

    def _resume_answered(
        self, transaction: HotTransaction, worker_id: WorkerId, waits: Sequence[tuple[RunFence, int]]
    ) -> list[ResumedAnswer | None]:
        reads = {fence: _defer_step_of_attempt(transaction, fence, number) for fence, number in waits}
        fenced = find_fenced_runs(transaction, reads)
        owned = {fence: run for fence, run in fenced.items() if run.worker_id == worker_id}
        if refused := len(waits) - len(owned):
            self._telemetry.count("oah_writes_refused_total", refused, write="resume")
        steps = {fence: step for fence in owned if (step := reads[fence]()) is not None}
        answers: dict[RunFence, ResumedAnswer] = {}
        changes: dict[RunFence, transitions.RunTransition] = {}
        for fence, answer in _find_answers(transaction, steps).items():
            run, step = owned[fence], steps[fence]
            if step.ended_at is None:
                end_waits(transaction, run)
                record_activity(transaction, run)
                set_parked(transaction, fence, parked=False)
                data = {"by": answer["by"], "question": step.number, **_build_choice_data(step, answer["text"])}
                changes[fence] = transitions.RunTransition(run, data)
            if step.ended_at is None or run.status is RunStatus.RUNNING:
                answers[fence] = ResumedAnswer(answer["text"], answer["by"], reason=answer.get("reason"))
        for fence, number in zip(changes, transitions.resume_all(transaction, list(changes.values())), strict=True):
            answers[fence] = replace(answers[fence], event_number=number)
        return [answers.get(fence) for fence, _ in waits]

    def record_sleep(
        self, fence: RunFence, number: int, call: str, *, has_hooks: bool = False, checkpoint: str = ""
    ) -> RunTransitionResult:
        with self._transaction([fence.session_id]) as transaction:
            run = find_fenced_run(transaction, fence)
            step = None if run is None else _defer_step_of_attempt(transaction, fence, number)()
            if run is None or step is None:
                return build_write_result(MISSING_SESSION_STATE, applied=False)
            data = {**step.data, ASLEEP_KEY: call, HOOKS_KEY: has_hooks, CHECKPOINT_KEY: checkpoint}
            update_step(transaction, run.id, number, {"data": data})
            status, event = run.status, 0
            if status is RunStatus.WAITING_TOOL and "withdrawn" not in step.data:
                sleep.fall_asleep(transaction, run)
            else:
                released = release_attempt(transaction, fence, "worker_drained")
                status, event = RunStatus(released.status or status), released.number
            queue_state = transaction.read_queue_state(fence.session_id)
        return build_write_result(queue_state, applied=True, status=status, number=event)

    def wake_runs(self, *, limit: int, everyone: bool = False) -> list[tuple[SessionId, RunId, int]]:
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
                        woken.append((SessionId(row.session_id), RunId(row.id), number))
        return woken

    def list_tied_workers(self) -> set[WorkerId]:
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            return {WorkerId(row.worker_id) for row in connection.execute(sleep.select_tied_workers())}

    def record_auto_answer(self, fence: RunFence, data: Mapping[str, Any]) -> int:
        with self._hot_transaction([fence.session_id]) as transaction:
            if not is_active(transaction, fence):
                return 0
            event = NewEvent(fence.session_id, EventType.RUN_ANSWERED, fence.run_id, fence.attempt, data)
            numbers = transaction.defer_events([event])
        return numbers()[0]


def _split_at_repeats[T](items: Sequence[T], run_of: Callable[[T], RunId]) -> Iterator[list[T]]:
    """Split items into consecutive batches, so that no batch has two items of one run."""
    batch: dict[RunId, T] = {}
    for item in items:
        if run_of(item) in batch:
            yield list(batch.values())
            batch = {}
        batch[run_of(item)] = item
    yield list(batch.values())


def _open_questions(transaction: HotTransaction, requests: Sequence[NewQuestion]) -> dict[RunFence, tuple[int, int]]:
    """Record the questions of active attempts, and return each question's step number and event number.

    A request that repeats the open question's idempotency key gets the existing step and the event number 0.
    """
    open_waits = {request.fence: defer_open_wait(transaction, request.fence) for request in requests}
    runs = find_fenced_runs(transaction, open_waits)
    numbers: dict[RunFence, tuple[int, int]] = {}
    inserted: dict[RunFence, Callable[[], Step]] = {}
    for request in (each for each in requests if each.fence in runs):
        before = open_waits[request.fence]()
        if before is not None and "question" in before.data and before.data.get("key") == request.key:
            numbers[request.fence] = (before.number, 0)
            continue
        data = {"question": dict(request.question), "key": request.key}
        wait = NewStep(StepKind.WAIT, sanitize_text(request.reason), data=data)
        # Skip the step limit: a run that has used up its steps must not fail the worker's whole batch.
        inserted[request.fence] = defer_step(transaction, runs[request.fence], wait, request.timeout)
        set_parked(transaction, request.fence, parked=True)
    steps = {fence: read() for fence, read in inserted.items()}
    changes = [transitions.RunTransition(runs[fence], _describe_question(step)) for fence, step in steps.items()]
    events = dict(zip(steps, transitions.wait_all(transaction, changes), strict=True))
    enqueue_questions(transaction, [(runs[fence], number) for fence, number in events.items()])
    return numbers | {fence: (steps[fence].number, number) for fence, number in events.items()}


def _describe_question(step: Step) -> dict[str, Any]:
    """Return the data of a question's `run.waiting_tool` event."""
    deadline = None if step.deadline_at is None else step.deadline_at.isoformat()
    return {"reason": step.name, "question": {**step.data["question"], "number": step.number, "deadline": deadline}}


def _defer_step_of_attempt(transaction: HotTransaction, fence: RunFence, number: int) -> Callable[[], Step | None]:
    rows = transaction.hot.execute(READ_STEP, run=fence.run_id, step=number)
    return lambda: next((step_from_row(row) for row in rows() if row.attempt == fence.attempt), None)


def _find_answers(transaction: HotTransaction, steps: Mapping[RunFence, Step]) -> dict[RunFence, Mapping[str, Any]]:
    """Return the answers of wait steps. A wait for children that have all ended has an empty answer."""
    answers = {fence: step.data["answer"] for fence, step in steps.items() if step.data.get("answer") is not None}
    parents = [
        fence
        for fence, step in steps.items()
        if fence not in answers and "children" in step.data and MESSAGE_WAIT not in step.data
    ]
    waiting = find_runs_with_live_children(transaction.hot, [fence.run_id for fence in parents])
    return answers | {fence: {"text": "", "by": "children"} for fence in parents if fence.run_id not in waiting}


def _format_already_answered(number: int, answer_data: Mapping[str, Any]) -> str:
    if answer_data.get("by") != TERMINAL_ACTOR:
        return f"question {number} has already been answered"
    return f"question {number} is no longer on screen: it was answered at the terminal or dismissed by the program"


def _build_choice_data(step: Step, answer: str) -> dict[str, Any]:
    """Return event data with the selected choice. Free-text answers are left out of events."""
    keys = {str(each.get("key")) for each in step.data.get("question", {}).get("choices", ())}
    return {"choice": answer} if answer in keys else {}

"""Store a run's steps and waits, under the fence of its attempt."""

from collections.abc import Callable, Collection, Generator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

from sqlalchemy import BigInteger, bindparam, insert, select, update

from oah.adapters.sql.columns import MICROSECOND, age_us, now, now_plus_us
from oah.adapters.sql.db.constant import Statement
from oah.adapters.sql.db.rows import STEP_COLUMNS, run_from_row, step_from_row
from oah.adapters.sql.db.text import require_storable
from oah.adapters.sql.db.transaction import NEXT_STEP_NUMBER, HotTransaction, Repository, Transaction, pick_columns
from oah.adapters.sql.runs import transitions
from oah.adapters.sql.runs.children import find_runs_with_live_children
from oah.adapters.sql.runs.fences import UPDATE_OWNER
from oah.adapters.sql.schema.runs import run_events, run_steps, runs, session_owners, worker_commands
from oah.core.model.ids import ClaimToken, RunId, SessionId, WorkerId
from oah.core.model.runs.event import EventType
from oah.core.model.runs.run import Run, RunStatus, Step
from oah.core.model.runs.step import MAX_STEPS_PER_RUN, StepKind, StepOutcome
from oah.core.policy.runs.step_tracker import select_step_timeout
from oah.errors import Conflict, LimitReached, NotFound
from oah.ports.store.fleet.commands import CommandKind, InputDelivery
from oah.ports.store.protocol import RunFence
from oah.ports.store.runs.steps import MIN_PROGRESS_INTERVAL, NewStep, RunCaller, RunUpdateResult

ACTIVE = ("running", "waiting_tool")
_RECENT_EVENTS = 32
"""How many of a run's latest events are searched for a progress event. A run can have too many to read them all."""

_STEP_COLUMNS = pick_columns(run_steps, STEP_COLUMNS)
_OF_RUN = run_steps.c.run_id == bindparam("run")
_IS_STEP = (_OF_RUN, run_steps.c.number == bindparam("step"))
_IS_OPEN_WAIT = (
    _OF_RUN,
    run_steps.c.attempt == bindparam("of_attempt"),
    run_steps.c.kind == StepKind.WAIT.value,
    run_steps.c.ended_at.is_(None),
)

_UPDATE_STEP = Statement(update(run_steps).where(*_IS_STEP))
READ_STEP = Statement(select(*_STEP_COLUMNS).where(*_IS_STEP))
_READ_OPEN_WAIT = Statement(select(*_STEP_COLUMNS).where(*_IS_OPEN_WAIT).order_by(run_steps.c.number.desc()).limit(1))
_END_WAITS = Statement(update(run_steps).where(*_IS_OPEN_WAIT).values(ended_at=now(), outcome=StepOutcome.COMPLETED))
_INSERT_STEP = Statement(
    insert(run_steps)
    .values(number=NEXT_STEP_NUMBER, at=now(), deadline_at=now_plus_us(bindparam("timeout_us", type_=BigInteger)))
    .returning(*_STEP_COLUMNS)
)
_LOCATE_RUN = Statement(select(runs.c.session_id, runs.c.workspace_id).filter_by(id=bindparam("run")))
_READ_RECENT_EVENTS = Statement(
    select(run_events.c.type, run_events.c.attempt, age_us(run_events.c.at).label("age"))
    .where(run_events.c.run_id == bindparam("run"))
    .order_by(run_events.c.number.desc())
    .limit(_RECENT_EVENTS)
)


class StepRepository(Repository):
    """Repository for run steps and waits. Implements `StepStore`, which documents the methods."""

    def get_active_fence(self, run_id: RunId) -> RunFence | None:
        return self.get_active_fences([run_id]).get(run_id)

    def get_active_fences(self, runs_: Collection[RunId]) -> Mapping[RunId, RunFence]:
        if not runs_:
            return {}
        c = runs.c
        statement = select(c.id, c.session_id, c.attempt, c.claim_token)
        with self._database.read() as connection:
            active = statement.where(c.id.in_(runs_), c.status.in_(ACTIVE), c.claim_token.is_not(None))
            return {
                RunId(row.id): RunFence(
                    SessionId(row.session_id), RunId(row.id), row.attempt, ClaimToken(row.claim_token)
                )
                for row in connection.execute(active)
            }

    def begin_step(self, caller: RunCaller, step: NewStep) -> Step:
        # Step numbers continue across attempts, and include system steps.
        require_storable(name=step.name)
        with self._hot_fenced_run(caller) as (transaction, run):
            record_activity(transaction, run)
            return insert_step(transaction, run, step, step.timeout or select_step_timeout(run, step.kind))

    def end_step(self, caller: RunCaller, number: int, outcome: StepOutcome, data: Mapping[str, Any]) -> Step:
        with self._hot_fenced_run(caller) as (transaction, run):
            record_activity(transaction, run)
            step = _get_step(transaction, run.id, number)
            if step.kind not in set(StepKind) or step.attempt != run.attempt:
                raise Conflict(f"step {number} was not opened by this attempt", code="step_not_open")
            if step.ended_at is None:
                values = {"ended_at": now(), "outcome": outcome.value, "data": {**step.data, **data}}
                update_step(transaction, run.id, number, values)
            return _get_step(transaction, run.id, number)

    def record_progress(self, caller: RunCaller, data: Mapping[str, Any]) -> RunUpdateResult:
        with self._hot_fenced_run(caller) as (transaction, run):
            if _has_recent_progress(transaction, run):
                return RunUpdateResult(run)
            record_activity(transaction, run)
            return RunUpdateResult(run, append_run_event(transaction, run, EventType.RUN_PROGRESS, data))

    def wait_run(
        self, caller: RunCaller, reason: str, *, timeout: timedelta | None, children: bool = False
    ) -> RunUpdateResult:
        require_storable(reason=reason)
        with self._fenced_run(caller, write="wait") as (transaction, run):
            if run.status is RunStatus.WAITING_TOOL:
                return RunUpdateResult(run)
            if children and not find_runs_with_live_children(transaction.hot, [run.id]):
                return RunUpdateResult(run)
            data = {"children": True} if children else {}
            number = begin_wait(transaction, run, reason, data, by=caller.by, timeout=timeout)
            return RunUpdateResult(read_run(transaction, run.id), number)

    def resume_run(self, caller: RunCaller) -> RunUpdateResult:
        # A run that waits for children resumes only when its worker has a free slot.
        with self._fenced_run(caller, write="resume") as (transaction, run):
            if answer_child_wait(transaction, run, by=caller.by):
                return RunUpdateResult(run)
            _require_unparked(transaction, run)
            return _resume(transaction, run, {"by": caller.by} if caller.by else {})

    def get_open_waits(self, runs: Sequence[RunId]) -> Mapping[RunId, Step]:
        if not runs:
            return {}
        c = run_steps.c
        open_waits = (c.run_id.in_(runs), c.kind == StepKind.WAIT.value, c.ended_at.is_(None))
        statement = select(*pick_columns(run_steps, STEP_COLUMNS)).where(*open_waits).order_by(c.run_id, c.number)
        with self._database.read() as connection:
            return {step.run_id: step for step in map(step_from_row, connection.execute(statement))}

    def send_input_command(self, caller: RunCaller, text: str, *, request_id: RunId) -> WorkerId | None:
        # The session lock ensures that the command targets the waiting attempt.
        with self._fenced_run(caller, active=False) as (transaction, run):
            if run.status is not RunStatus.WAITING_TOOL:
                raise Conflict(
                    f"the run is {run.status} and is not waiting for input",
                    code="run_not_waiting",
                    hint="to type into a running script, steer its session"
                    if run.status is RunStatus.RUNNING
                    else None,
                )
            _require_unparked(transaction, run)
            transaction.connection.execute(
                insert(worker_commands).values(
                    worker_id=run.worker_id,
                    kind=CommandKind.INPUT.value,
                    given_by=caller.by,
                    at=now(),
                    run_id=run.id,
                    attempt=run.attempt,
                    data={"text": text},
                    request_id=request_id,
                )
            )
            return run.worker_id

    def complete_input_command(
        self, caller: RunCaller, command_id: int, delivery: InputDelivery, *, resumed: bool
    ) -> RunUpdateResult:
        # A run that other input has resumed keeps running.
        with self._fenced_run(caller, active=False) as (transaction, run):
            answered = (
                update(worker_commands)
                .where(worker_commands.c.id == command_id, worker_commands.c.answered_at.is_(None))
                .values(answer={"delivery": delivery.value}, answered_at=now())
            )
            first = transaction.connection.execute(answered).rowcount
            typed = delivery in (InputDelivery.DELIVERED, InputDelivery.UNVERIFIED)
            is_current_attempt = run.status is RunStatus.RUNNING and matches_fence(run, caller.fence)
            return (
                _reopen_wait(transaction, run)
                if first and resumed and not typed and is_current_attempt
                else RunUpdateResult(run)
            )

    def record_hook_notice(self, session_id: SessionId, run_id: RunId, attempt: int, data: Mapping[str, Any]) -> int:
        # The result is 0 if the session no longer exists.
        with self._transaction([session_id]) as transaction:
            if session_id not in transaction.sessions:
                return 0  # deleted by retention
            kind = EventType.HOOK_NOTICE
            return transaction.append_event(session_id, kind, run_id=run_id, attempt=attempt, data=data)

    @contextmanager
    def _fenced_run(
        self, caller: RunCaller, *, active: bool = True, write: str = "step"
    ) -> Generator[tuple[Transaction, Run]]:
        """Lock the run's session, reread the run and yield the transaction and run.

        If `active` is set, check the fence first.
        """
        with self._transaction([self._find_session(caller)]) as transaction:
            run = read_run(transaction, caller.run_id)
            if active:
                self._require_fence(run, caller, write)
            yield transaction, run

    @contextmanager
    def _hot_fenced_run(self, caller: RunCaller) -> Generator[tuple[HotTransaction, Run]]:
        """Yield an active run as `_fenced_run` does, in a transaction for constant statements."""
        with self._hot_transaction([self._find_session(caller)]) as transaction:
            run = read_run(transaction, caller.run_id)
            self._require_fence(run, caller, "step")
            yield transaction, run

    def _find_session(self, caller: RunCaller) -> SessionId:
        with self._database.lookup() as sql:
            rows = sql.execute(_LOCATE_RUN, run=caller.run_id)()
        if not rows or caller.workspace_id not in (None, rows[0].workspace_id):
            raise NotFound(f"run {caller.run_id} not found")
        return SessionId(rows[0].session_id)

    def _require_fence(self, run: Run, caller: RunCaller, write: str) -> None:
        if matches_fence(run, caller.fence):
            return
        self._telemetry.count("oah_writes_refused_total", write=write)
        if run.status.active:
            raise Conflict("this attempt of the run has ended", code="attempt_over")
        raise Conflict(f"the run is {run.status}", code="run_not_active")


def matches_fence(run: Run, fence: RunFence | None) -> bool:
    """Return whether the run is active and matches the fence. Callers with an ordinary API key have no fence."""
    return run.status.active and (fence is None or (run.attempt, run.claim_token) == (fence.attempt, fence.token))


def begin_wait(
    transaction: Transaction,
    run: Run,
    reason: str,
    data: Mapping[str, Any],
    *,
    by: str,
    timeout: timedelta | None = None,
) -> int:
    """Mark a running run as waiting, open a wait step and return the event number.

    If `data` has the key `children`, the worker is also asked to free the run's slot for other runs.
    """
    step = insert_step(transaction, run, NewStep(StepKind.WAIT, reason, data=data), timeout)
    if "children" not in data:
        return transitions.wait(transaction, run, {"reason": reason})
    _lend_slot(transaction, run, step, by=by)
    return transitions.wait(transaction, run, {"reason": reason, "children": True})


def _lend_slot(transaction: Transaction, run: Run, step: Step, *, by: str) -> None:
    """Record that the session uses no slot, and queue a command for its worker to free the slot for other runs."""
    assert run.claim_token is not None  # the run is active
    set_parked(transaction, RunFence(run.session_id, run.id, run.attempt, run.claim_token), parked=True)
    command = {"worker_id": run.worker_id, "kind": CommandKind.LEND.value, "given_by": by, "at": now()}
    target = {"run_id": run.id, "attempt": run.attempt, "data": {"number": step.number}}
    transaction.connection.execute(insert(worker_commands).values(**command, **target))


def answer_child_wait(transaction: Transaction, run: Run, *, by: str) -> bool:
    """Mark the run's wait for children as answered, and return whether it has such a wait.

    The run then resumes when its worker has a free slot, even if the children are unfinished.
    """
    step = defer_open_wait(transaction, run)() if run.status is RunStatus.WAITING_TOOL else None
    if step is None or "children" not in step.data:
        return False
    answer = {"text": "", "by": by, "at": transaction.now_iso()}
    update_step(transaction, run.id, step.number, {"data": {**step.data, "answer": answer}})
    return True


def set_parked(transaction: HotTransaction, fence: RunFence, *, parked: bool) -> None:
    """Set whether the owner holds the session without using a slot."""
    transaction.hot.execute(UPDATE_OWNER, session=fence.session_id, token=fence.token, parked=parked)


def _require_unparked(transaction: Transaction, run: Run) -> None:
    """Raise `Conflict` if the run is parked on a question, since only an answer can resume it."""
    c = session_owners.c
    statement = select(c.parked).where(c.session_id == run.session_id, c.claim_token == run.claim_token)
    is_asleep = run.claim_token is None
    if run.status is RunStatus.WAITING_TOOL and (is_asleep or transaction.connection.execute(statement).scalar()):
        raise Conflict("the run is waiting for an answer to its agent's question", code="question_open")


def _resume(transaction: Transaction, run: Run, data: Mapping[str, Any]) -> RunUpdateResult:
    if run.status is RunStatus.RUNNING:
        return RunUpdateResult(run)
    record_activity(transaction, run)
    end_waits(transaction, run)
    number = transitions.resume(transaction, run, data)
    return RunUpdateResult(read_run(transaction, run.id), number)


def _reopen_wait(transaction: Transaction, run: Run) -> RunUpdateResult:
    """Reopen the last wait after the input that ended it could not be delivered."""
    waits = (
        run_steps.c.run_id == run.id,
        run_steps.c.attempt == run.attempt,
        run_steps.c.kind == StepKind.WAIT.value,
    )
    last = select(run_steps.c.number, run_steps.c.name).where(*waits).order_by(run_steps.c.number.desc()).limit(1)
    step = transaction.connection.execute(last).first()
    if step is None:
        return RunUpdateResult(run)
    update_step(transaction, run.id, step.number, {"ended_at": None, "outcome": None})
    number = transitions.wait(transaction, run, {"reason": step.name})
    return RunUpdateResult(read_run(transaction, run.id), number)


def read_run(transaction: HotTransaction, run_id: RunId) -> Run:
    """Return the run as seen by this transaction, or raise `NotFound`."""
    found = transaction.hot.read_runs([run_id])
    if run_id not in found:
        raise NotFound(f"run {run_id} not found")
    return run_from_row(found[run_id])


def insert_step(transaction: HotTransaction, run: Run, step: NewStep, timeout: timedelta | None) -> Step:
    """Insert a step with the next number. Raises `LimitReached` at the step limit, and the caller must roll back."""
    inserted = defer_step(transaction, run, step, timeout)()
    if inserted.number > MAX_STEPS_PER_RUN:
        raise LimitReached(f"a run may have at most {MAX_STEPS_PER_RUN} steps", code="too_many_steps")
    return inserted


def defer_step(transaction: HotTransaction, run: Run, step: NewStep, timeout: timedelta | None) -> Callable[[], Step]:
    """Insert a step with the next number, regardless of the step limit. Return a function that gets the step."""
    rows = transaction.hot.execute(
        _INSERT_STEP,
        run=run.id,
        run_id=run.id,
        attempt=run.attempt,
        kind=step.kind.value,
        name=step.name,
        data=dict(step.data),
        timeout_us=None if timeout is None else timeout // MICROSECOND,
    )
    return lambda: step_from_row(rows()[0])


def defer_open_wait(transaction: HotTransaction, attempt: Run | RunFence) -> Callable[[], Step | None]:
    """Return a function that gets the attempt's latest open wait step."""
    run_id = attempt.id if isinstance(attempt, Run) else attempt.run_id
    rows = transaction.hot.execute(_READ_OPEN_WAIT, run=run_id, of_attempt=attempt.attempt)
    return lambda: next(map(step_from_row, rows()), None)


def find_open_question(transaction: HotTransaction, run: Run) -> Step | None:
    """Return the attempt's latest open wait step if it is a question."""
    step = defer_open_wait(transaction, run)()
    return step if step is not None and "question" in step.data else None


def end_waits(transaction: HotTransaction, run: Run) -> None:
    """Complete the attempt's open wait steps."""
    transaction.hot.execute(_END_WAITS, run=run.id, of_attempt=run.attempt)


def _get_step(transaction: HotTransaction, run_id: RunId, number: int) -> Step:
    rows = transaction.hot.execute(READ_STEP, run=run_id, step=number)()
    if not rows:
        raise NotFound(f"run {run_id} has no step {number}")
    return step_from_row(rows[0])


def update_step(transaction: HotTransaction, run_id: RunId, number: int, values: dict[str, Any]) -> None:
    """Update the given columns of a step."""
    transaction.hot.execute(_UPDATE_STEP, run=run_id, step=number, **values)


def record_activity(transaction: HotTransaction, run: Run) -> None:
    """Record activity by the run, which resets its idle timeout."""
    transaction.hot.execute(UPDATE_OWNER, session=run.session_id, token=run.claim_token, heard_at=now())


def _has_recent_progress(transaction: HotTransaction, run: Run) -> bool:
    return any(
        (kind, attempt) == (EventType.RUN_PROGRESS, run.attempt) and 0 <= age < MIN_PROGRESS_INTERVAL // MICROSECOND
        for kind, attempt, age in transaction.hot.execute(_READ_RECENT_EVENTS, run=run.id)()
    )


def append_run_event(transaction: HotTransaction, run: Run, kind: EventType, data: Mapping[str, Any]) -> int:
    """Append an event for the run's current attempt and return its number."""
    return transaction.append_event(run.session_id, kind, run_id=run.id, attempt=run.attempt, data=data)

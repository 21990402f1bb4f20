"""Put waiting runs to sleep, and wake them. The caller locks the session.

A *sleeping run* waits for an answer without an agent process or a lease. Its status is `waiting_tool`, and it has no
claim token or owner row. Recovery starts from owner rows, so no OAH version mistakes it for a lost run. The run keeps
its `worker_id` only if no other host can restore its session.

The session has a `backoff` hold without an end time, which keeps its queued runs from being dispatched. Every OAH
version can read that hold.

Answers, cancel requests and timeouts are stored as for any waiting run. The leader polls for them, and then requeues or
ends the run.
"""

from sqlalchemy import Select, delete, exists, or_, select, text, update

from oah.adapters.sql.columns import age_us, now
from oah.adapters.sql.db.rows import session_from_row
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.runs import owed_hooks, transitions
from oah.adapters.sql.runs.runs import load_runs
from oah.adapters.sql.runs.steps import append_run_event, find_open_question, update_step
from oah.adapters.sql.schema.runs import ACTIVE, run_attempts, run_steps, runs, session_owners
from oah.core.model.ids import RunId
from oah.core.model.runs.event import EventType
from oah.core.model.runs.hook import HookSubject, OwedHooks
from oah.core.model.runs.run import Run, RunError, RunStatus, StartReason, Step
from oah.core.model.runs.step import StepKind, StepOutcome
from oah.core.model.runs.timeout import TimeoutReason
from oah.core.model.sessions.session import HoldReason
from oah.core.model.storage.checkpoint import HOOKS_KEY

_IS_LATE = age_us(runs.c.deadline_at) >= 0


def fall_asleep(transaction: Transaction, run: Run) -> None:
    """Put a waiting run to sleep: end its attempt, delete the owner row and keep the session from starting runs."""
    execute, session = transaction.connection.execute, session_from_row(transaction.sessions[run.session_id])
    portable = session.cwd is None and session.home is not None and session.home.pinned_location is None
    execute(update(runs).filter_by(id=run.id).values(claim_token=None, worker_id=None if portable else run.worker_id))
    attempt = update(run_attempts).filter_by(run_id=run.id, attempt=run.attempt)
    execute(attempt.values(ended_at=now(), outcome="released"))
    execute(delete(session_owners).filter_by(session_id=run.session_id, claim_token=run.claim_token))
    holds = transaction.read_queue_state(run.session_id).holds
    transaction.hot.set_holds(run.session_id, {**holds, HoldReason.BACKOFF.value: None})


def select_due(*, everyone: bool) -> Select[tuple[str, str]]:
    """Build a query for the IDs and sessions of the sleeping runs that must wake.

    A run must wake once it is answered, cancelled or past its deadline. With `everyone`, all sleeping runs must.
    """
    step = run_steps.c
    unanswered = exists().where(
        step.run_id == runs.c.id,
        step.attempt == runs.c.attempt,
        step.kind == StepKind.WAIT.value,
        step.ended_at.is_(None),
        step.deadline_at.is_not(None),
    )
    asleep = select(runs.c.id, runs.c.session_id).where(text(ACTIVE), runs.c.claim_token.is_(None))
    return asleep if everyone else asleep.where(or_(runs.c.cancel_requested_at.is_not(None), _IS_LATE, ~unanswered))


def select_tied_workers() -> Select[tuple[str]]:
    """Build a query for the workers that have the only copy of a sleeping run's session."""
    return select(runs.c.worker_id).where(text(ACTIVE), runs.c.claim_token.is_(None), runs.c.worker_id.is_not(None))


def wake(transaction: Transaction, run_id: RunId, *, everyone: bool) -> int:
    """Queue or end a sleeping run if it is still due, and return the event number or 0."""
    connection = transaction.connection
    if connection.execute(select_due(everyone=everyone).where(runs.c.id == run_id)).first() is None:
        return 0
    [run] = load_runs(connection, runs.c.id == run_id)
    transitions.clear_backoff(transaction, run.session_id)
    timeout = TimeoutReason.from_stop_reason(run.stop_reason)
    if run.cancel_requested_at is not None and timeout is None:
        _owe_hooks(transaction, run, RunStatus.CANCELLED, None)
        request = {"by": run.cancel_requested_by, "reason": run.stop_reason}
        return transitions.end(transaction, [transitions.RunTransition(run, request)], RunStatus.CANCELLED)[0]
    if timeout is not None or connection.execute(select(_IS_LATE).where(runs.c.id == run_id)).scalar():
        error = (timeout or TimeoutReason.DEADLINE).error
        _owe_hooks(transaction, run, RunStatus.TIMED_OUT, error)
        change = transitions.RunTransition(run, {"error": {"code": error.code, "message": error.message}})
        columns = {"error_code": error.code, "error_message": error.message, "failed_attempts": run.failed_attempts + 1}
        return transitions.end(transaction, [change], RunStatus.TIMED_OUT, **columns)[0]
    if (step := find_open_question(transaction, run)) is not None:
        _close_question(transaction, run, step)
    change = transitions.RunTransition(run, {"reason": "woken"})
    return transitions.requeue(transaction, [change], StartReason.RELEASED, dispatched_epoch="", queued_at=now())[0]


def _owe_hooks(transaction: Transaction, run: Run, status: RunStatus, error: RunError | None) -> None:
    """Queue the final hook calls of a run that ended in its sleep, so that a worker makes them later.

    Nothing is queued for a run without hooks, because the entry would make an empty pool start a worker.
    """
    waits = select(run_steps.c.data[HOOKS_KEY].as_boolean()).where(
        run_steps.c.run_id == run.id, run_steps.c.attempt == run.attempt, run_steps.c.kind == StepKind.WAIT.value
    )
    if False in transaction.connection.execute(waits).scalars().all():
        return
    lane = session_from_row(transaction.sessions[run.session_id]).lane
    subject = HookSubject(
        run_id=run.id, attempt=run.attempt, session_id=run.session_id, workspace_id=run.workspace_id, lane=lane
    )
    by = run.cancel_requested_by or ""
    owed = OwedHooks(subject=subject, status=status, error=error, stopped_by=by, stop_reason=run.stop_reason)
    owed_hooks.add(transaction.connection, owed)


def _close_question(transaction: Transaction, run: Run, step: Step) -> None:
    answer = step.data.get("answer")
    outcome = StepOutcome.ABANDONED if answer is None else StepOutcome.COMPLETED
    update_step(transaction, run.id, step.number, {"ended_at": now(), "outcome": outcome.value})
    if answer is not None:
        data = {"by": answer["by"], "question": step.number, "choice": answer["text"]}
        append_run_event(transaction, run, EventType.RUN_RESUMED, data)

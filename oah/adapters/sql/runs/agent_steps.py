"""Store the tool and model calls that drivers observe, with an event for each start and end."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from sqlalchemy import func, insert, select

from oah.adapters.sql.columns import now
from oah.adapters.sql.db.rows import decode_description, run_from_row
from oah.adapters.sql.db.text import sanitize_json, sanitize_text
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.runs.steps import append_run_event, matches_fence, update_step
from oah.adapters.sql.schema.runs import run_steps
from oah.core.model.event import EventType
from oah.core.model.ids import SessionId
from oah.core.model.run import Run
from oah.core.model.step import StepReport
from oah.ports.store.results import AgentStep
from oah.ports.store.steps import MAX_STEPS_PER_RUN


class AgentStepRepository(Repository):
    """Implements `AgentStepStore`. The rows have no deadline, because the worker enforces their timeout."""

    def record(self, steps: Sequence[AgentStep]) -> Mapping[SessionId, int]:
        """Store steps under their fences, and return the last new event number of each session."""
        last_events: dict[SessionId, int] = {}
        with self._transaction(step.fence.session_id for step in steps) as transaction:
            rows = transaction.hot.read_runs(sorted({step.fence.run_id for step in steps}))
            runs = {run_id: run_from_row(row) for run_id, row in rows.items()}
            for step in steps:
                run = runs.get(step.fence.run_id)
                if run is None or not matches_fence(run, step.fence):
                    self._telemetry.count("oah_writes_refused_total", write="step")
                    continue
                write = _start if step.report.outcome is None else _finish
                if (number := write(transaction, run, step.report)) is not None:
                    last_events[run.session_id] = number
        return last_events


def _find(transaction: Transaction, run: Run, report: StepReport) -> Any:
    c = run_steps.c
    statement = select(run_steps).where(c.run_id == run.id, c.attempt == run.attempt, c.call_id == report.call_id)
    return transaction.connection.execute(statement.order_by(c.number.desc()).limit(1)).first()


def _start(transaction: Transaction, run: Run, report: StepReport) -> int | None:
    last = select(func.max(run_steps.c.number)).where(run_steps.c.run_id == run.id)
    number = (transaction.connection.execute(last).scalar() or 0) + 1
    if number > MAX_STEPS_PER_RUN or _find(transaction, run, report) is not None:
        return None
    step = {"kind": report.kind.value, "name": sanitize_text(report.name), "data": sanitize_json(report.data)}
    key = {"run_id": run.id, "number": number, "attempt": run.attempt, "call_id": report.call_id}
    transaction.connection.execute(insert(run_steps).values(**key, **step, at=now()))
    return append_run_event(transaction, run, EventType.RUN_STEP_STARTED, {"step": number, **step})


def _finish(transaction: Transaction, run: Run, report: StepReport) -> int | None:
    row = _find(transaction, run, report)
    if row is None or row.ended_at is not None:
        return None
    data = sanitize_json(report.data)
    step = {"name": sanitize_text(report.name) or row.name, "outcome": str(report.outcome)}
    update_step(
        transaction, run.id, row.number, {**step, "data": {**decode_description(row.data), **data}, "ended_at": now()}
    )
    event = {"step": row.number, "kind": row.kind, **step, "data": data}
    return append_run_event(transaction, run, EventType.RUN_STEP_FINISHED, event)

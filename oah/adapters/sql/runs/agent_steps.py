"""Store the tool and model calls that drivers observe, with an event for each start and end."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from sqlalchemy import bindparam, func, insert, select, update

from oah.adapters.sql.columns import now
from oah.adapters.sql.db.rows import decode_description, run_from_row
from oah.adapters.sql.db.text import sanitize_json, sanitize_text
from oah.adapters.sql.db.transaction import NewEvent, Repository, Transaction
from oah.adapters.sql.runs.steps import matches_fence
from oah.adapters.sql.schema.runs import run_steps, runs
from oah.core.model.ids import SessionId
from oah.core.model.runs.event import EventType
from oah.core.model.runs.run import Run
from oah.core.model.runs.step import StepReport
from oah.ports.store.runs.results import AgentStep
from oah.ports.store.runs.steps import MAX_STEPS_PER_RUN

_SAME_STEP = (run_steps.c.run_id == bindparam("step_run"), run_steps.c.number == bindparam("step_number"))
_LAST_NUMBER = select(func.max(run_steps.c.number)).where(run_steps.c.run_id == runs.c.id).scalar_subquery()


class AgentStepRepository(Repository):
    """Implements `AgentStepStore`. The rows have no deadline, because the worker enforces their timeout."""

    def record(self, steps: Sequence[AgentStep]) -> Mapping[SessionId, int]:
        """Store steps under their fences, and return the last new event number of each session."""
        with self._transaction(step.fence.session_id for step in steps) as transaction:
            rows = transaction.hot.read_runs(sorted({step.fence.run_id for step in steps}))
            found = {run_id: run_from_row(row) for run_id, row in rows.items()}
            batch = _StepBatch(transaction, list(found), {step.report.call_id for step in steps})
            for step in steps:
                run = found.get(step.fence.run_id)
                if run is None or not matches_fence(run, step.fence):
                    self._telemetry.count("oah_writes_refused_total", write="step")
                elif step.report.outcome is None:
                    batch.start(run, step.report)
                else:
                    batch.finish(run, step.report)
            return batch.write()


@dataclass(slots=True)
class _Call:
    number: int
    kind: str
    name: str
    data: Mapping[str, Any]
    ended: bool = False


class _StepBatch:
    """Collects steps, so that the number of statements does not grow with the number of runs."""

    def __init__(self, transaction: Transaction, run_ids: Sequence[str], call_ids: Collection[str]) -> None:
        self._transaction = transaction
        execute, c = transaction.connection.execute, run_steps.c
        last = execute(select(runs.c.id, _LAST_NUMBER).where(runs.c.id.in_(run_ids)))
        self._last_numbers = {run_id: number or 0 for run_id, number in last}
        stored = execute(select(run_steps).where(c.run_id.in_(run_ids), c.call_id.in_(call_ids)).order_by(c.number))
        self._calls = {
            (row.run_id, row.attempt, row.call_id): _Call(
                row.number, row.kind, row.name, decode_description(row.data), ended=row.ended_at is not None
            )
            for row in stored
        }
        self._started: list[dict[str, Any]] = []
        self._finished: list[dict[str, Any]] = []
        self._events: list[NewEvent] = []

    def start(self, run: Run, report: StepReport) -> None:
        number, key = self._last_numbers[run.id] + 1, (run.id, run.attempt, report.call_id)
        if number > MAX_STEPS_PER_RUN or key in self._calls:
            return
        self._last_numbers[run.id] = number
        call = _Call(number, report.kind.value, sanitize_text(report.name), sanitize_json(report.data))
        self._calls[key] = call
        step = {"kind": call.kind, "name": call.name, "data": call.data}
        self._started.append(
            {"run_id": run.id, "number": number, "attempt": run.attempt, "call_id": report.call_id, **step}
        )
        self._add_event(run, EventType.RUN_STEP_STARTED, {"step": number, **step})

    def finish(self, run: Run, report: StepReport) -> None:
        call = self._calls.get((run.id, run.attempt, report.call_id))
        if call is None or call.ended:
            return
        call.ended, data = True, sanitize_json(report.data)
        step = {"name": sanitize_text(report.name) or call.name, "outcome": str(report.outcome)}
        self._finished.append({"step_run": run.id, "step_number": call.number, **step, "data": {**call.data, **data}})
        self._add_event(
            run, EventType.RUN_STEP_FINISHED, {"step": call.number, "kind": call.kind, **step, "data": data}
        )

    def write(self) -> dict[SessionId, int]:
        """Write the rows and events, and return the last event number of each session."""
        execute = self._transaction.connection.execute
        if self._started:
            execute(insert(run_steps).values(at=now()), self._started)
        if self._finished:
            execute(update(run_steps).where(*_SAME_STEP).values(ended_at=now()), self._finished)
        numbers = self._transaction.append_events(self._events)
        return {event.session_id: number for event, number in zip(self._events, numbers, strict=True)}

    def _add_event(self, run: Run, kind: EventType, data: Mapping[str, Any]) -> None:
        self._events.append(NewEvent(run.session_id, kind, run.id, run.attempt, data))

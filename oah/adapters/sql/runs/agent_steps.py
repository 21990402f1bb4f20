"""Store the tool and model calls that drivers observe, with an event for each start and end."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from sqlalchemy import bindparam, func, insert, select

from oah.adapters.sql.columns import is_among, now
from oah.adapters.sql.db.constant import Statement
from oah.adapters.sql.db.rows import decode_description
from oah.adapters.sql.db.text import sanitize_json, sanitize_text
from oah.adapters.sql.db.transaction import HotTransaction, NewEvent, Repository
from oah.adapters.sql.runs.fences import defer_active_fences
from oah.adapters.sql.runs.steps import UPDATE_STEP
from oah.adapters.sql.schema.runs import run_steps
from oah.core.model.ids import SessionId
from oah.core.model.runs.event import EventType
from oah.core.model.runs.step import StepReport
from oah.ports.store.runs.results import AgentStep
from oah.ports.store.runs.steps import MAX_STEPS_PER_RUN
from oah.ports.store.types import RunFence

_c = run_steps.c
_READ_LAST_NUMBER = Statement(select(func.max(_c.number).label("number")).where(_c.run_id == bindparam("run")))
_READ_CALLS = Statement(
    select(_c.run_id, _c.attempt, _c.call_id, _c.number, _c.kind, _c.name, _c.data, _c.ended_at)
    .where(_c.run_id == bindparam("run"), is_among(_c.call_id, "calls"))
    .order_by(_c.number)
)
_INSERT_STEP = Statement(insert(run_steps).values(at=now()))


class AgentStepRepository(Repository):
    """Implements `AgentStepStore`. The rows have no deadline, because the worker enforces their timeout."""

    def record(self, steps: Sequence[AgentStep]) -> Mapping[SessionId, int]:
        """Store steps under their fences, and return the last new event number of each session."""
        with self._hot_transaction(step.fence.session_id for step in steps) as transaction:
            active_fences = defer_active_fences(transaction, {step.fence for step in steps})
            batch = _StepBatch(transaction, steps)
            active = active_fences()
            for step in steps:
                if step.fence not in active:
                    self._telemetry.count("oah_writes_refused_total", write="step")
                elif step.report.outcome is None:
                    batch.start(step.fence, step.report)
                else:
                    batch.finish(step.fence, step.report)
            numbers = transaction.defer_events(batch.events)
        return {event.session_id: number for event, number in zip(batch.events, numbers(), strict=True)}


@dataclass(slots=True)
class _Call:
    number: int
    kind: str
    name: str
    data: Mapping[str, Any]
    ended: bool = False


class _StepBatch:
    """Reads the stored steps first, so that the number of round trips does not grow with the batch."""

    def __init__(self, transaction: HotTransaction, steps: Sequence[AgentStep]) -> None:
        self._sql = transaction.hot
        call_ids = defaultdict(set)
        for step in steps:
            call_ids[step.fence.run_id].add(step.report.call_id)
        last = self._sql.execute_many(_READ_LAST_NUMBER, [{"run": run} for run in call_ids])
        stored = self._sql.execute_many(_READ_CALLS, [{"run": run, "calls": ids} for run, ids in call_ids.items()])
        self._last_numbers = {run: row.number or 0 for run, row in zip(call_ids, last(), strict=True)}
        self._calls = {
            (row.run_id, row.attempt, row.call_id): _Call(
                row.number, row.kind, row.name, decode_description(row.data), ended=row.ended_at is not None
            )
            for row in stored()
        }
        self.events: list[NewEvent] = []

    def start(self, fence: RunFence, report: StepReport) -> None:
        number = self._last_numbers[fence.run_id] + 1
        key = (fence.run_id, fence.attempt, report.call_id)
        if number > MAX_STEPS_PER_RUN or key in self._calls:
            return
        self._last_numbers[fence.run_id] = number
        call = _Call(number, report.kind.value, sanitize_text(report.name), sanitize_json(report.data))
        self._calls[key] = call
        step = {"kind": call.kind, "name": call.name, "data": call.data}
        self._sql.execute(
            _INSERT_STEP, run_id=fence.run_id, number=number, attempt=fence.attempt, call_id=report.call_id, **step
        )
        self._add_event(fence, EventType.RUN_STEP_STARTED, {"step": number, **step})

    def finish(self, fence: RunFence, report: StepReport) -> None:
        call = self._calls.get((fence.run_id, fence.attempt, report.call_id))
        if call is None or call.ended:
            return
        call.ended = True
        data = sanitize_json(report.data)
        step = {"name": sanitize_text(report.name) or call.name, "outcome": str(report.outcome)}
        merged = {**call.data, **data}
        self._sql.execute(UPDATE_STEP, run=fence.run_id, step=call.number, ended_at=now(), data=merged, **step)
        event = {"step": call.number, "kind": call.kind, **step, "data": data}
        self._add_event(fence, EventType.RUN_STEP_FINISHED, event)

    def _add_event(self, fence: RunFence, kind: EventType, data: Mapping[str, Any]) -> None:
        self.events.append(NewEvent(fence.session_id, kind, fence.run_id, fence.attempt, data))

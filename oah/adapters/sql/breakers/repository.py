"""Open, advance and close circuit breakers."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any

from sqlalchemy import ColumnElement, Connection, delete, exists, or_, select, text, union_all

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.breakers.comparison import read_comparison
from oah.adapters.sql.breakers.holds import (
    apply_breakers,
    describe_candidate,
    has_unheld_session,
    lift_locked_holds,
    read_wait,
    select_unheld_sessions,
)
from oah.adapters.sql.breakers.rows import (
    IS_HELD,
    IS_OPEN,
    IS_PAUSED,
    count_held_runs,
    encode_breaker,
    read_breakers,
    update_breaker,
)
from oah.adapters.sql.columns import is_among, now
from oah.adapters.sql.db.constant import Statement
from oah.adapters.sql.db.decoding import decode_readable
from oah.adapters.sql.db.rows import session_from_row
from oah.adapters.sql.db.text import require_storable
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.schema.access import bound_secrets, secrets
from oah.adapters.sql.schema.fleet import breaker_holds, breakers
from oah.adapters.sql.schema.runs import ACTIVE, ELIGIBLE, run_steps, runs, sessions
from oah.core.model.dispatch.breaker import Breaker, Circuit, CircuitKind, Failure
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.runs.step import StepKind
from oah.core.model.sessions.session import HoldReason
from oah.core.policy.dispatch import breaker as policy
from oah.core.policy.dispatch.avoidance import Comparison, Streak
from oah.core.policy.dispatch.circuits import covers_session
from oah.errors import NotFound

log = logging.getLogger(__name__)

_ACTOR = "system"
_FIND_BREAKERS = Statement(select(breakers.c.id).where(is_among(breakers.c.id, "ids")))
_HAS_ACTIVE_RUN = select(runs.c.id).where(runs.c.session_id == breaker_holds.c.session_id, text(ACTIVE)).exists()


class BreakerRepository(Repository):
    """Stores circuit breakers and their holds on sessions. Implements `BreakerStore`."""

    def record_failure(self, failure: Failure) -> bool:
        with self._transaction() as transaction:
            connection = transaction.connection
            timestamp = connection.execute(select(now())).scalar_one()
            first = encode_breaker(policy.add_failure(None, failure, timestamp, returns_run=False))
            insert = transaction.upsert(breakers).values(first).on_conflict_do_nothing().returning(breakers.c.id)
            if connection.execute(insert).first() or (before := _lock(connection, failure.circuit.id)) is None:
                return False
            counted = policy.add_failure(before, failure, timestamp, returns_run=False)
            widened = replace(counted, max_delay=before.max_delay)
            candidate = describe_candidate(connection, widened, read_wait(connection, failure.session_id, timestamp))
            returns_run = policy.may_return(before, failure, candidate, timestamp)
            after = policy.add_failure(before, failure, timestamp, returns_run=returns_run)
            update_breaker(connection, after)
            if after.is_open and not before.is_open:
                _announce(connection, after, "opened", by=_ACTOR)
            return returns_run

    def record_success(self, circuits: Sequence[Circuit], started_at: datetime) -> None:
        by_id = {each.id: each for each in circuits}
        with self._database.lookup() as sql:
            found = sql.execute(_FIND_BREAKERS, ids=by_id)()
        for (breaker_id,) in found:
            with self._database.write() as connection:
                breaker = _lock(connection, breaker_id)
                if breaker is not None and policy.is_disproved(breaker, by_id[breaker_id], started_at):
                    _delete(connection, breaker, by=_ACTOR)

    def compare_workers(self, streak: Streak) -> Comparison:
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            return read_comparison(connection, streak)

    def close_breaker(self, breaker_id: str, workspace_id: WorkspaceId | None, *, by: str) -> None:
        require_storable(breaker=breaker_id)
        with self._database.write() as connection:
            breaker = _lock(connection, breaker_id)
            if breaker is None or workspace_id not in (None, breaker.circuit.workspace_id):
                raise NotFound(f"circuit breaker {breaker_id} is not open", hint="oah doctor lists the open ones")
            _delete(connection, breaker, by=by)

    def is_in_use(self) -> bool:
        query = select(or_(select(breakers.c.id).exists(), select(breaker_holds.c.session_id).exists()))
        with self._database.read() as connection:
            return bool(connection.scalar(query))

    def advance_breakers(self, *, is_enabled: bool) -> None:
        with self._database.read() as connection:
            timestamp = connection.execute(select(now())).scalar_one()
            steps = [
                (each, policy.advance(each, _observe(connection, each), timestamp) if is_enabled else None)
                for each in read_breakers(connection)
            ]
        for before, after in (step for step in steps if step[0] != step[1]):
            with self._database.write() as connection:
                if _lock(connection, before.circuit.id) != before:
                    continue
                if after is None:
                    _delete(connection, before, by=_ACTOR)
                else:
                    update_breaker(connection, after)

    def lift_holds(self, *, limit: int) -> list[SessionId]:
        c = breaker_holds.c
        stays = exists().where(
            breakers.c.id == c.breaker_id, IS_OPEN, breakers.c.trial_session_id.is_distinct_from(c.session_id)
        )
        has_changed = (c.event_seq != _read_session(sessions.c.event_seq)) | _read_session(IS_PAUSED)
        is_due = c.held_until.is_not(None) & (~stays | ~IS_HELD | has_changed)
        has_ended = c.held_until.is_(None) & (_read_session(sessions.c.queued_count) == 0) & ~_HAS_ACTIVE_RUN
        with self._database.write() as connection:
            connection.execute(delete(breaker_holds).where(has_ended | _read_session(sessions.c.id).is_(None)))
            due = list(connection.scalars(select(c.session_id).where(is_due).order_by(c.arrived_at).limit(limit)))
        if due:
            with self._transaction(due) as transaction:
                lift_locked_holds(transaction)
        return due

    def hold_sessions(self, *, after: SessionId | None, limit: int) -> tuple[list[SessionId], SessionId | None]:
        with self._database.read() as connection:
            found = read_breakers(connection, IS_OPEN)
            if not found:
                return [], None
            self._database.prefer_index_scans(connection)
            workspaces = {each.circuit.workspace_id for each in found}
            query = select_unheld_sessions(workspaces).where(sessions.c.id > (after or ""))
            rows = connection.execute(query.order_by(sessions.c.id).limit(limit)).all()
        page = decode_readable(session_from_row, rows)
        cursor = rows[-1].id if len(rows) == limit else None
        covered = [session.id for session in page if any(covers_session(each, session) for each in found)]
        if not covered:
            return [], cursor
        with self._transaction(covered) as transaction:
            return apply_breakers(transaction), cursor


def _read_session(column: ColumnElement[Any]) -> ColumnElement[Any]:
    return select(column).where(sessions.c.id == breaker_holds.c.session_id).scalar_subquery()


def _lock(connection: Connection, breaker_id: str) -> Breaker | None:
    return next(iter(read_breakers(connection, breakers.c.id == breaker_id, lock=True)), None)


def _delete(connection: Connection, breaker: Breaker, *, by: str) -> None:
    connection.execute(delete(breakers).filter_by(id=breaker.circuit.id))
    if breaker.is_open:
        _announce(connection, breaker, "closed", by=by)


def _announce(connection: Connection, breaker: Breaker, action: str, *, by: str) -> None:
    circuit = breaker.circuit
    data = {"workspace_id": circuit.workspace_id, "cause": breaker.code, "subject": circuit.subject}
    write_audit_entries(connection, [build_audit_entry(by, f"breaker.{action}", circuit.id, data)])
    log.warning("circuit breaker %s %s: %s for %s", circuit.id, action, breaker.code, circuit.subject)


def _observe(connection: Connection, breaker: Breaker) -> policy.Observation:
    circuit = breaker.circuit
    changes = (
        select(table.c.updated_at).where(
            table.c.workspace_id == circuit.workspace_id, table.c.name.in_(circuit.secrets)
        )
        for table in (secrets, bound_secrets)
    )
    changed_at = max(connection.scalars(union_all(*changes)), default=None) if circuit.secrets else None
    if not breaker.is_open:
        return policy.Observation(secret_changed_at=changed_at)
    c = breaker_holds.c
    held = select(c.session_id).where(c.breaker_id == circuit.id, IS_HELD).order_by(c.held_at, c.arrived_at)
    next_session = connection.scalar(held.limit(1))
    return policy.Observation(
        held_runs=count_held_runs(connection, circuit.id),
        next_session=next_session,
        has_unheld_session=next_session is None and has_unheld_session(connection, breaker),
        trials=frozenset(_observe_trial(connection, circuit.kind, each) for each in breaker.trials),
        secret_changed_at=changed_at,
    )


def _observe_trial(connection: Connection, kind: CircuitKind, session_id: SessionId) -> policy.TrialProgress:
    of_session = select(runs.c.id).where(runs.c.session_id == session_id)
    active = of_session.where(text(ACTIVE))
    step = run_steps.c
    has_call = exists().where(step.run_id == runs.c.id, step.attempt == runs.c.attempt, step.kind == StepKind.TOOL)
    if kind is CircuitKind.REPOSITORY:  # A later run already has its clone.
        has_call = has_call.where(runs.c.position == 1)
    queued = of_session.where(text(ELIGIBLE))
    is_working, is_active, is_queued = connection.execute(
        select(active.where(has_call).exists(), active.exists(), queued.exists())
    ).one()
    if is_active:
        return policy.TrialProgress.WORKING if is_working else policy.TrialProgress.PENDING
    holds = connection.scalar(select(sessions.c.holds).filter_by(id=session_id)) or {}
    can_start = is_queued and holds.keys() <= {HoldReason.BACKOFF.value}
    return policy.TrialProgress.PENDING if can_start else policy.TrialProgress.ENDED

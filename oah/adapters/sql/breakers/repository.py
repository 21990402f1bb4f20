"""Open, advance and close circuit breakers."""

import logging
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any

from sqlalchemy import ColumnElement, Connection, delete, exists, func, or_, select, text, union_all

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.breakers.comparison import (
    SAMPLE_SIZE,
    filter_affected,
    is_in_lane,
    read_comparison,
    read_sessions,
)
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
from oah.adapters.sql.schema.runs import ACTIVE, ELIGIBLE, run_steps, runs, session_owners, sessions, workspaces
from oah.core.model.dispatch.breaker import Breaker, Circuit, CircuitKind, Failure
from oah.core.model.ids import SessionId, WorkerId, WorkspaceId
from oah.core.model.runs.step import StepKind
from oah.core.model.sessions.session import HoldReason
from oah.core.policy.dispatch import breaker as policy
from oah.core.policy.dispatch.circuits import covers_session, find_dependency_traits
from oah.core.policy.dispatch.worker_breaker import Comparison, find_comparable_start
from oah.errors import NotFound

log = logging.getLogger(__name__)

_ACTOR = "system"
_FIND_FAILING = Statement(select(breakers.c.id).where(is_among(breakers.c.id, "ids"), breakers.c.failures > 0))
_STEP = run_steps.c
_HAS_TOOL_CALL = exists().where(_STEP.run_id == runs.c.id, _STEP.attempt == runs.c.attempt, _STEP.kind == StepKind.TOOL)
_HAS_ACTIVE_RUN = select(runs.c.id).where(runs.c.session_id == breaker_holds.c.session_id, text(ACTIVE)).exists()


class BreakerRepository(Repository):
    """Stores circuit breakers and their holds on sessions. Implements `BreakerStore`."""

    def record_failure(self, failure: Failure) -> bool:
        with self._transaction() as transaction:
            connection = transaction.connection
            timestamp = connection.execute(select(now())).scalar_one()
            first = encode_breaker(policy.add_failure(None, failure, timestamp))
            insert = transaction.upsert(breakers).values(first).on_conflict_do_nothing().returning(breakers.c.id)
            if connection.execute(insert).first() or (before := _lock(connection, failure.circuit.id)) is None:
                return False
            after = policy.add_failure(before, failure, timestamp)
            _write(connection, before, after)
            if failure.circuit.worker_id or not before.is_open:
                return False
            widened = replace(after, max_delay=before.max_delay)
            candidate = describe_candidate(connection, widened, read_wait(connection, failure.session_id, timestamp))
            return policy.may_return(before, failure, candidate, timestamp)

    def record_success(self, circuits: Sequence[Circuit], started_at: datetime) -> None:
        ids = [each.id for each in circuits]
        workspace_id = circuits[0].workspace_id
        with self._database.lookup() as sql:
            read_failing = sql.execute(_FIND_FAILING, ids=ids)
            has_open_breaker = workspace_id in sql.read_open_breakers()
            if not (read_failing() or has_open_breaker):
                return
        with self._database.read() as connection:
            timestamp = connection.execute(select(now())).scalar_one()
            is_affected = breakers.c.id.in_(ids) | (IS_OPEN & (breakers.c.workspace_id == workspace_id))
            found = read_breakers(connection, is_affected, breakers.c.failures > 0)
        for seen in (each for each in found if policy.add_success(each, circuits, started_at, timestamp) != each):
            with self._database.write() as connection:
                if breaker := _lock(connection, seen.circuit.id):
                    _write(connection, breaker, policy.add_success(breaker, circuits, started_at, timestamp))

    def read_worker_breakers(self, worker_id: WorkerId) -> list[tuple[Breaker, Comparison]]:
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            own = (
                each for each in read_breakers(connection, IS_OPEN) if each.host and each.host.worker_id == worker_id
            )
            return [(each, read_comparison(connection, each)) for each in own]

    def close_breaker(self, breaker_id: str, workspace_id: WorkspaceId | None, *, by: str) -> None:
        require_storable(breaker=breaker_id)
        with self._database.write() as connection:
            breaker = _lock(connection, breaker_id)
            if breaker is None or workspace_id not in (None, breaker.circuit.workspace_id):
                raise NotFound(f"circuit breaker {breaker_id} is not open", hint="oah doctor lists the open ones")
            _write(connection, breaker, None, by=by)

    def is_in_use(self) -> bool:
        query = select(or_(select(breakers.c.id).exists(), select(breaker_holds.c.session_id).exists()))
        with self._database.read() as connection:
            return bool(connection.scalar(query))

    def advance_breakers(self, *, is_enabled: bool) -> None:
        with self._database.read() as connection:
            timestamp = connection.execute(select(now())).scalar_one()
            found = read_breakers(connection)
            steps = [(each, _advance(connection, each, timestamp) if is_enabled else None) for each in found]
        for before, after in (step for step in steps if step[0] != step[1]):
            with self._database.write() as connection:
                if _lock(connection, before.circuit.id) == before:
                    _write(connection, before, after)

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
            found = [each for each in read_breakers(connection, IS_OPEN) if not each.circuit.worker_id]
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


def _write(connection: Connection, before: Breaker, after: Breaker | None, *, by: str = _ACTOR) -> None:
    """Replace or delete a locked breaker, and announce it if it has opened or closed."""
    circuit = before.circuit
    if after is None:
        connection.execute(delete(breakers).filter_by(id=circuit.id))
    elif after != before:
        update_breaker(connection, after)
    if before.is_open == (after is not None and after.is_open):
        return
    action = "closed" if before.is_open else "opened"
    code = (after or before).code
    subject = f"{circuit.subject} on worker {circuit.worker_id}" if circuit.worker_id else circuit.subject
    data = {"workspace_id": circuit.workspace_id, "cause": code, "subject": subject}
    write_audit_entries(connection, [build_audit_entry(by, f"breaker.{action}", circuit.id, data)])
    workspace = connection.scalar(select(workspaces.c.name).filter_by(id=circuit.workspace_id))
    secret = f" with the secret {' or '.join(circuit.secrets)}" if circuit.secrets else ""
    log.warning(
        "circuit breaker %s %s: %s for %s in workspace %s%s", circuit.id, action, code, subject, workspace, secret
    )


def _advance(connection: Connection, breaker: Breaker, timestamp: datetime) -> Breaker | None:
    circuit = breaker.circuit
    changes = (
        select(table.c.updated_at).where(
            table.c.workspace_id == circuit.workspace_id, table.c.name.in_(circuit.secrets)
        )
        for table in (secrets, bound_secrets)
    )
    changed_at = max(connection.scalars(union_all(*changes)), default=None) if circuit.secrets else None
    seen = replace(_observe(connection, breaker), secret_changed_at=changed_at)
    return policy.advance(breaker, seen, timestamp, lambda: _choose_trial(connection, breaker))


def _observe(connection: Connection, breaker: Breaker) -> policy.Observation:
    if not breaker.is_open:
        return policy.Observation()
    circuit = breaker.circuit
    pending = _read_pending_trials(connection, breaker.trials)
    if circuit.worker_id:
        own = (runs.c.worker_id == circuit.worker_id, runs.c.started_at >= breaker.since)
        peers = (runs.c.worker_id != circuit.worker_id, runs.c.started_at >= find_comparable_start(breaker))
        of_peers = _read_working_traits(connection, breaker, *peers)
        return policy.Observation(
            pending_trials=pending,
            is_working=any(circuit.traits <= each for each in _read_working_traits(connection, breaker, *own)),
            peer_traits=frozenset().union(*of_peers) if of_peers else None,
        )
    working = select(runs.c.worker_id).where(text(ACTIVE), _HAS_TOOL_CALL)
    if circuit.kind is CircuitKind.REPOSITORY:  # A later run already has its clone.
        working = working.where(runs.c.position == 1)
    held_runs = count_held_runs(connection, circuit.id)
    return policy.Observation(
        held_runs=held_runs,
        has_unheld_session=not held_runs and has_unheld_session(connection, breaker),
        pending_trials=pending,
        is_working=bool(pending and connection.execute(working.where(runs.c.session_id.in_(pending))).first()),
    )


def _read_working_traits(
    connection: Connection, breaker: Breaker, *of_run: ColumnElement[bool]
) -> list[frozenset[str]]:
    """Return the dependencies with which each of these runs is working. Only a session's first run has cloned."""
    query = select(runs.c.session_id, runs.c.position).where(text(ACTIVE), _HAS_TOOL_CALL, is_in_lane(breaker), *of_run)
    positions = dict(connection.execute(query.order_by(runs.c.started_at.desc()).limit(SAMPLE_SIZE)).all())
    found = read_sessions(connection, list(positions))
    return [find_dependency_traits(breaker, each, with_repository=positions[each.id] == 1) for each in found]


def _read_pending_trials(connection: Connection, trials: Sequence[SessionId]) -> frozenset[SessionId]:
    of_session = exists().where(runs.c.session_id == sessions.c.id)
    query = select(sessions.c.id, sessions.c.holds, of_session.where(text(ACTIVE)), of_session.where(text(ELIGIBLE)))
    return frozenset(
        session_id
        for session_id, holds, is_active, is_queued in connection.execute(query.where(sessions.c.id.in_(trials)))
        if is_active or (is_queued and (holds or {}).keys() <= {HoldReason.BACKOFF.value})
    )


def _choose_trial(connection: Connection, breaker: Breaker) -> SessionId | None:
    if breaker.circuit.worker_id:
        has_owner = exists().where(session_owners.c.session_id == sessions.c.id)
        is_waiting = is_in_lane(breaker, sessions.c.held == 0, ~IS_PAUSED, ~has_owner)
    else:
        held = select(breaker_holds.c.session_id).where(breaker_holds.c.breaker_id == breaker.circuit.id, IS_HELD)
        is_waiting = runs.c.session_id.in_(held)
    query = select(runs.c.session_id).where(text(ELIGIBLE), is_waiting, runs.c.session_id.not_in(breaker.trials))
    order = (func.max(runs.c.attempt), func.min(runs.c.queued_at).desc(), runs.c.session_id.desc())
    ranked = query.group_by(runs.c.session_id).order_by(*order)
    if not breaker.circuit.worker_id:
        first: SessionId | None = connection.scalar(ranked.limit(1))
        return first
    return next(iter(filter_affected(connection, breaker, connection.scalars(ranked.limit(SAMPLE_SIZE)).all())), None)

"""Read how the workers fare with the work that one worker's breaker covers."""

from __future__ import annotations

from sqlalchemy import ColumnElement, Connection, exists, or_, select, text

from oah.adapters.sql.breakers.rows import IS_OPEN, read_breakers
from oah.adapters.sql.columns import now
from oah.adapters.sql.schema.fleet import breakers
from oah.adapters.sql.schema.runs import ACTIVE, ELIGIBLE, HAS_DEADLINE, HAS_START_TIMEOUT, LIVE_CHILD, runs, sessions
from oah.core.model.dispatch.breaker import Circuit
from oah.core.model.dispatch.lane import Lane
from oah.core.policy.dispatch.worker_breaker import RECENT_START, Comparison


def is_in_lane(circuit: Circuit, *of_session: ColumnElement[bool]) -> ColumnElement[bool]:
    """Match the runs of the workspace and the lane of a worker's circuit."""
    lane = Lane.parse(circuit.scope)
    in_lane = (sessions.c.pool == lane.pool, sessions.c.agent == lane.profile, *of_session)
    return (runs.c.workspace_id == circuit.workspace_id) & exists().where(sessions.c.id == runs.c.session_id, *in_lane)


def read_comparison(connection: Connection, circuit: Circuit) -> Comparison:
    """Read the facts that decide whether the breaker of a worker's circuit holds that worker back."""
    timestamp = connection.execute(select(now())).scalar_one()
    waiting = select(runs.c.attempt).where(text(ELIGIBLE), is_in_lane(circuit, sessions.c.held == 0))
    attempts = connection.scalars(waiting.limit(2)).all()
    limited = (
        waiting.where(text(HAS_DEADLINE)),
        waiting.where(text(HAS_START_TIMEOUT), runs.c.attempt == 0),
        waiting.where(text(LIVE_CHILD)),
    )
    is_recent = runs.c.started_at > timestamp - RECENT_START
    trying = connection.scalars(select(runs.c.worker_id).where(text(ACTIVE), is_recent, is_in_lane(circuit))).all()
    others = (
        each.circuit for each in read_breakers(connection, IS_OPEN, breakers.c.workspace_id == circuit.workspace_id)
    )
    return Comparison(
        now=timestamp,
        failing=frozenset(each.worker_id for each in others if each.worker_id and each.scope == circuit.scope),
        trying=frozenset(trying),
        has_waiting_run=bool(attempts),
        has_limited_run=bool(attempts and connection.scalar(select(or_(*(each.exists() for each in limited))))),
        has_lone_run=attempts == [0],
    )

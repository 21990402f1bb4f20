"""Read how the workers fare with the work that a breaker may keep one of them from."""

from collections.abc import Sequence
from typing import Any

from sqlalchemy import ColumnElement, Connection, Select, exists, or_, select, text

from oah.adapters.sql.breakers.rows import IS_OPEN, read_breakers
from oah.adapters.sql.columns import in_values, now
from oah.adapters.sql.db.decoding import decode_readable
from oah.adapters.sql.db.rows import SESSION_COLUMNS, session_from_row
from oah.adapters.sql.db.transaction import pick_columns
from oah.adapters.sql.schema.fleet import breakers
from oah.adapters.sql.schema.runs import ACTIVE, ELIGIBLE, HAS_DEADLINE, HAS_START_TIMEOUT, LIVE_CHILD, runs, sessions
from oah.core.model.dispatch.breaker import Breaker
from oah.core.model.ids import SessionId, WorkerId
from oah.core.model.sessions.session import Session
from oah.core.policy.dispatch.circuits import shares_fault
from oah.core.policy.dispatch.worker_breaker import RECENT_START, Comparison

SAMPLE_SIZE = 100
"""The most sessions whose dependencies one query examines."""


def is_in_lane(breaker: Breaker, *of_session: ColumnElement[bool]) -> ColumnElement[bool]:
    """Match the runs of a breaker's workspace in the lane of its host."""
    assert breaker.host is not None
    lane = breaker.host.lane
    in_lane = (sessions.c.id == runs.c.session_id, sessions.c.pool == lane.pool, sessions.c.agent == lane.profile)
    return (runs.c.workspace_id == breaker.circuit.workspace_id) & exists().where(*in_lane, *of_session)


def read_sessions(connection: Connection, ids: Sequence[SessionId]) -> list[Session]:
    """Read the sessions in the order of `ids`, each once."""
    query = select(*pick_columns(sessions, SESSION_COLUMNS)).where(in_values(connection, sessions.c.id, set(ids)))
    found = {each.id: each for each in decode_readable(session_from_row, connection.execute(query))} if ids else {}
    return [found[each] for each in dict.fromkeys(ids) if each in found]


def filter_affected(connection: Connection, breaker: Breaker, ids: Sequence[SessionId]) -> list[SessionId]:
    """Return those sessions that use what has failed on a breaker's host."""
    if breaker.circuit.worker_id and not breaker.circuit.traits:
        return list(ids)
    return [each.id for each in read_sessions(connection, ids) if shares_fault(breaker, each)]


def read_comparison(connection: Connection, breaker: Breaker) -> Comparison:
    """Read the facts that decide whether a breaker holds its host back."""
    timestamp = connection.execute(select(now())).scalar_one()
    waiting = select(runs.c.session_id).where(text(ELIGIBLE), is_in_lane(breaker, sessions.c.held == 0))
    attempts = connection.scalars(waiting.with_only_columns(runs.c.attempt).limit(2)).all()
    limited = (
        waiting.where(text(HAS_DEADLINE)),
        waiting.where(text(HAS_START_TIMEOUT), runs.c.attempt == 0),
        waiting.where(text(LIVE_CHILD)),
    )
    sample = _sample_both_ends(connection, waiting) if attempts else []
    affected = set(filter_affected(connection, breaker, sample))
    is_recent = runs.c.started_at > timestamp - RECENT_START
    recent = select(runs.c.session_id, runs.c.worker_id).where(text(ACTIVE), is_recent, is_in_lane(breaker))
    workers = dict(connection.execute(recent.order_by(runs.c.started_at.desc()).limit(SAMPLE_SIZE)).all())
    return Comparison(
        now=timestamp,
        failing=_read_failing_workers(connection, breaker),
        trying=frozenset(workers[each] for each in filter_affected(connection, breaker, list(workers))),
        others=tuple(each for each in sample if each not in affected),
        has_waiting_run=bool(affected),
        has_limited_run=bool(attempts and connection.scalar(select(or_(*(each.exists() for each in limited))))),
        has_lone_run=attempts == [0],
    )


def _sample_both_ends(connection: Connection, waiting: Select[Any]) -> list[SessionId]:
    """Return the oldest and the newest waiting sessions, so that a large batch cannot hide the work behind it."""
    ids = list(connection.scalars(waiting.order_by(runs.c.queued_at).limit(SAMPLE_SIZE)))
    if len(ids) == SAMPLE_SIZE:
        ids += connection.scalars(waiting.order_by(runs.c.queued_at.desc()).limit(SAMPLE_SIZE))
    return list(dict.fromkeys(ids))


def _read_failing_workers(connection: Connection, breaker: Breaker) -> frozenset[WorkerId]:
    """Return the workers that are no substitute for a breaker's host, so that two workers never wait for each other."""
    assert breaker.host is not None
    found = read_breakers(connection, IS_OPEN, breakers.c.workspace_id == breaker.circuit.workspace_id)
    hosts = (each.host for each in found if each.circuit.worker_id or not breaker.circuit.worker_id)
    return frozenset(each.worker_id for each in hosts if each and each.lane == breaker.host.lane)

"""Read how other workers have fared with the work that one worker keeps failing."""

from __future__ import annotations

from sqlalchemy import ColumnElement, Connection, exists, func, or_, select, text

from oah.adapters.sql.breakers.rows import IS_OPEN, read_breakers
from oah.adapters.sql.schema.expressions import LAST_WORKER
from oah.adapters.sql.schema.fleet import breakers
from oah.adapters.sql.schema.runs import (
    ELIGIBLE,
    ENDED,
    HAS_DEADLINE,
    HAS_START_TIMEOUT,
    LIVE_CHILD,
    runs,
    sessions,
    workspaces,
)
from oah.core.model.ids import WorkerId
from oah.core.model.runs.run import RunStatus
from oah.core.policy.dispatch.avoidance import Comparison, PeerResults, Streak

_LATEST_RUNS = 200


def read_comparison(connection: Connection, streak: Streak) -> Comparison:
    """Read the facts that show whether a worker is itself the cause of its consecutive failures (`streak`).

    The facts include other workers' results and the queued runs, for the same workspace, pool and profile.
    """
    of_streak = (runs.c.workspace_id == streak.workspace_id, _is_in_lane(streak))
    waiting = select(runs.c.attempt).where(text(ELIGIBLE), *of_streak)
    attempts = connection.scalars(waiting.limit(2)).all()
    limited = (
        waiting.where(text(HAS_DEADLINE)),
        waiting.where(text(HAS_START_TIMEOUT), runs.c.attempt == 0),
        waiting.where(text(LIVE_CHILD)),
    )
    found = read_breakers(connection, IS_OPEN, breakers.c.id == streak.circuit_id)
    name = connection.scalar(select(workspaces.c.name).where(workspaces.c.id == streak.workspace_id))
    return Comparison(
        workspace=name or streak.workspace_id,
        peers=_read_peer_results(connection, streak, of_streak),
        is_shared_fault=any(each.sole_worker != streak.worker_id for each in found),
        has_waiting_run=bool(attempts),
        has_limited_run=bool(attempts and connection.scalar(select(or_(*(each.exists() for each in limited))))),
        has_lone_run=attempts == [0],
    )


def _is_in_lane(streak: Streak) -> ColumnElement[bool]:
    in_lane = (sessions.c.pool == streak.lane.pool, sessions.c.agent == streak.lane.profile)
    return exists().where(sessions.c.id == runs.c.session_id, *in_lane)


def _read_peer_results(
    connection: Connection, streak: Streak, of_streak: tuple[ColumnElement[bool], ...]
) -> dict[WorkerId, PeerResults]:
    """Count each other worker's successes, and its failures with the streak's error code.

    A success counts only if its attempt began during the streak. An older one may precede a general fault.
    """
    has_completed = (runs.c.status == RunStatus.COMPLETED) & (runs.c.started_at >= streak.since)
    recent = select(LAST_WORKER.label("worker"), runs.c.status).where(
        text(ENDED), runs.c.ended_at >= streak.since, *of_streak, has_completed | (runs.c.error_code == streak.code)
    )
    latest = recent.order_by(runs.c.ended_at.desc()).limit(_LATEST_RUNS).subquery().c
    completions = func.count().filter(latest.status == RunStatus.COMPLETED)
    query = select(latest.worker, completions, func.count()).where(latest.worker != streak.worker_id)
    rows = connection.execute(query.group_by(latest.worker))
    return {worker: PeerResults(completed=completed, failed=total - completed) for worker, completed, total in rows}

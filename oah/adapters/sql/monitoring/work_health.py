"""Count recent failures, sleeping and rate-limited runs, and database connections."""

from collections import Counter, defaultdict
from datetime import datetime, timedelta

from sqlalchemy import Connection, case, exists, func, select, text

from oah.adapters.sql.columns import now
from oah.adapters.sql.postgres.diagnostics import CONNECTIONS
from oah.adapters.sql.runs.listing import in_workspace
from oah.adapters.sql.schema.runs import ACTIVE, ENDED, IS_UNSAVED, run_attempts, runs, sessions
from oah.core.model.ids import WorkspaceId
from oah.core.model.runs.run import RunStatus
from oah.core.policy.monitoring.failure_rates import MAX_RUNS, WINDOW, PoolOutcomes
from oah.ports.store.monitoring.activity import ConnectionSlots, WorkHealth

_YOUNG_ATTEMPT = timedelta(minutes=1)


def read_work_health(connection: Connection, workspace_id: WorkspaceId | None) -> WorkHealth:
    """Read the pools' recent outcomes, and count sleeping and rate-limited runs.

    If `workspace_id` is None, the result covers all workspaces, and also has PostgreSQL's connection slots.
    """
    timestamp = connection.execute(select(now())).scalar_one()
    is_held = exists().where(
        run_attempts.c.run_id == runs.c.id,
        run_attempts.c.attempt == runs.c.attempt,
        run_attempts.c.started_at < timestamp - _YOUNG_ATTEMPT,
        run_attempts.c.held_until > timestamp,
    )
    active = select(func.count()).select_from(runs).where(text(ACTIVE), in_workspace(workspace_id))
    has_slots = workspace_id is None and connection.dialect.name == "postgresql"
    return WorkHealth(
        pools=_read_outcomes(connection, workspace_id, timestamp - WINDOW),
        sleeping_runs=connection.execute(active.where(runs.c.claim_token.is_(None))).scalar_one(),
        rate_limited_runs=connection.execute(active.where(is_held)).scalar_one(),
        connections=_read_slots(connection) if has_slots else None,
    )


def count_unsaved_sessions(connection: Connection) -> int:
    """Count the open sessions whose last snapshot or checkpoint has failed."""
    return connection.execute(select(func.count()).select_from(sessions).where(text(IS_UNSAVED))).scalar_one()


def _read_slots(connection: Connection) -> ConnectionSlots:
    used, allowed = connection.execute(text(CONNECTIONS)).one()
    driver = connection.connection.driver_connection
    return ConnectionSlots(used, allowed, pooler=driver is not None and driver.behind_pooler)


def _read_outcomes(connection: Connection, workspace_id: WorkspaceId | None, since: datetime) -> list[PoolOutcomes]:
    pool = select(sessions.c.pool).where(sessions.c.id == runs.c.session_id).label("pool")
    code = case((runs.c.status != RunStatus.COMPLETED, runs.c.error_code)).label("code")
    recent = select(pool, code, runs.c.workspace_id, runs.c.status).where(text(ENDED), runs.c.ended_at >= since)
    latest = recent.order_by(runs.c.ended_at.desc()).limit(MAX_RUNS).subquery().c
    statement = select(latest.pool, latest.code, func.count()).where(latest.status != RunStatus.CANCELLED)
    if workspace_id is not None:
        statement = statement.where(latest.workspace_id == workspace_id)
    pools: dict[str, Counter[str | None]] = defaultdict(Counter)
    for name, error, count in connection.execute(statement.group_by(latest.pool, latest.code)):
        pools[name][error] = count
    return [
        PoolOutcomes(name, counts.total(), {error: count for error, count in counts.most_common() if error})
        for name, counts in sorted(pools.items())
    ]

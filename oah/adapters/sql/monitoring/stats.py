"""Query statistics for metrics, health checks and `oah doctor`, and repair queued-run counters."""

from collections import Counter
from collections.abc import Sequence
from datetime import datetime, timedelta
from itertools import batched
from typing import Any

from sqlalchemy import ColumnElement, Connection, Select, exists, func, select, text

from oah.adapters.sql.columns import MICROSECOND, age_us
from oah.adapters.sql.db.decoding import decode_or
from oah.adapters.sql.db.rows import to_datetime
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.recovery.owners import ACTIVE
from oah.adapters.sql.runs import owed_hooks
from oah.adapters.sql.runs.listing import in_workspace, select_queued_count
from oah.adapters.sql.schema.runs import (
    CLASS_RANKS,
    ELIGIBLE,
    QUEUED,
    RECOVERED,
    runs,
    session_owners,
    sessions,
)
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.runs.run import RecoveryState, RunClass, RunStatus
from oah.ports.store.monitoring.stats import LaneRunCounts, RecoveryStats
from oah.ports.store.protocol import StoreCounts

LOOKUP_BATCH_SIZE = 500
_SESSIONS = sessions
LANE_RUNS = (
    select(sessions.c.pool, sessions.c.agent, runs.c.status, func.count(), func.count(runs.c.worker_id))
    .select_from(runs.join(sessions, sessions.c.id == runs.c.session_id))
    .where(text("runs.status IN ('running', 'waiting_tool')"))
    .group_by(sessions.c.pool, sessions.c.agent, runs.c.status)
)


class StatsRepository(Repository):
    """Repository for run and session statistics. Implements `RunStatsStore`, which documents the methods."""

    def get_counts(self, workspace_id: WorkspaceId | None, *, lease: timedelta, ended: bool = True) -> StoreCounts:
        """Count runs and sessions in one workspace or in all.

        Queued runs are taken from counters. The cost grows with the waiting sessions and their deferred and subagent
        runs, and with the whole history unless `ended` is false. Call this every few seconds, not on every request.
        """
        workspace_filter: list[ColumnElement[bool]] = (
            [] if workspace_id is None else [runs.c.workspace_id == workspace_id]
        )
        statuses = [status for status in RunStatus if status in ACTIVE or (ended and status.terminal)]
        by_status = (
            select(runs.c.status, func.count())
            .where(in_workspace(workspace_id), runs.c.status.in_(statuses))
            .group_by(runs.c.status)
        )
        waiting = (
            select(func.count()).select_from(runs).where(text("status = 'queued' AND deferred"), *workspace_filter)
        )
        queued = select(select_queued_count(workspace_id).scalar_subquery(), waiting.scalar_subquery())
        owners = select(func.count()).select_from(session_owners)
        if workspace_id is not None:
            owners = owners.join(sessions, sessions.c.id == session_owners.c.session_id).where(
                sessions.c.workspace_id == workspace_id
            )
        stale = owners.where(age_us(session_owners.c.seen_at) > lease // MICROSECOND)
        first_eligible = select(runs.c.position).where(runs.c.session_id == session_owners.c.session_id, text(ELIGIBLE))
        locked = owners.where(first_eligible.order_by(runs.c.position).limit(1).scalar_subquery().is_not(None))
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            ready_runs, ready_subagents, ready_sessions = connection.execute(_select_ready(workspace_id)).one()
            found = dict.fromkeys(statuses, 0)
            found.update((RunStatus(status), int(count)) for status, count in connection.execute(by_status))
            found[RunStatus.QUEUED], deferred = map(int, connection.execute(queued).one())
            return StoreCounts(
                runs={status: found[status] for status in RunStatus if status in found},
                queued_eligible=found.get(RunStatus.QUEUED, 0) - deferred,
                deferred=deferred,
                active_sessions=sum(found.get(RunStatus(status), 0) for status in ACTIVE),
                owners=_read_count(connection, owners),
                stale_owners=_read_count(connection, stale),
                ready_runs=int(ready_runs),
                ready_subagent_runs=int(ready_subagents),
                ready_sessions=int(ready_sessions),
                locked_sessions=_read_count(connection, locked),
            )

    def count_queued_runs(self) -> int:
        with self._database.read() as connection:
            return _read_count(connection, select_queued_count(None))

    def count_runs_by_lane(self) -> dict[Lane, LaneRunCounts]:
        found: dict[Lane, Counter[str]] = {}
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            for pool, agent, status, count, with_worker in connection.execute(LANE_RUNS):
                found.setdefault(Lane(pool, agent), Counter()).update({status: count, "hostless": count - with_worker})
            for lane in owed_hooks.list_lanes(connection):
                found.setdefault(lane, Counter())["hooks"] = 1
        return {
            lane: LaneRunCounts(
                counts[RunStatus.RUNNING],
                counts[RunStatus.WAITING_TOOL],
                counts["hostless"],
                owes_hooks=bool(counts["hooks"]),
            )
            for lane, counts in found.items()
        }

    def filter_existing_sessions(self, sessions: Sequence[SessionId]) -> set[SessionId]:
        known: set[SessionId] = set()
        with self._database.read() as connection:
            for batch in batched(sessions, LOOKUP_BATCH_SIZE):
                chosen = select(_SESSIONS.c.id).where(_SESSIONS.c.id.in_(batch))
                known |= {SessionId(row[0]) for row in connection.execute(chosen)}
        return known

    def recovery_stats(self, workspace_id: WorkspaceId | None) -> RecoveryStats:
        reason = runs.c.recovery["reason"].as_string()
        last = func.max(runs.c.recovery["last_recovered_at"].as_string())
        ended = runs.c.ended_at
        statement = (
            select(runs.c.recovery_state, reason, func.count(), func.min(ended), func.max(ended), last)
            .where(text(RECOVERED))
            .group_by(runs.c.recovery_state, reason)
        )
        if workspace_id is not None:
            statement = statement.where(runs.c.workspace_id == workspace_id)
        with self._database.read() as connection:
            groups = connection.execute(statement).all()
        counts: Counter[RecoveryState] = Counter()
        reasons: Counter[str] = Counter()
        for state, why, count, *_ in groups:
            if known := decode_or(RecoveryState, state, None):
                counts[known] += count
            reasons[why or "unknown"] += count
        quarantined = [row for row in groups if row[0] == RecoveryState.QUARANTINED.value]
        latest = max((row[5] for row in groups if row[5]), default=None)
        return RecoveryStats(
            counts={state: counts[state] for state in RecoveryState},
            reasons=dict(reasons.most_common()),
            oldest_quarantined_at=min((to_datetime(row[3]) for row in quarantined if row[3]), default=None),
            newest_quarantined_at=max((to_datetime(row[4]) for row in quarantined if row[4]), default=None),
            newest_recovered_at=None if latest is None else datetime.fromisoformat(latest),
        )


def _select_ready(workspace_id: WorkspaceId | None) -> Select[Any, Any, Any]:
    """Build a query for the ready runs, subagent runs and sessions. It reads only sessions that have queued runs."""

    def count(condition: str) -> ColumnElement[int]:
        where = (runs.c.session_id == sessions.c.id, text(f"{QUEUED} AND {condition}"))
        return select(func.count()).select_from(runs).where(*where).scalar_subquery()

    def find_next(*conditions: ColumnElement[bool]) -> ColumnElement[str]:
        query = select(runs.c.session_id).where(text(QUEUED), *conditions)
        return query.order_by(runs.c.session_id, runs.c.deferred, runs.c.class_rank).limit(1).scalar_subquery()

    # This skips from session to session in ix_runs_waiting, whose order it asks for.
    waiting = select(find_next().label("id")).cte("waiting", recursive=True)
    waiting = waiting.union_all(select(find_next(runs.c.session_id > waiting.c.id)).where(waiting.c.id.is_not(None)))
    # Unlike `deferred` and `NOT deferred`, these conditions do not let the planner use another partial index.
    per_session = select(
        (sessions.c.queued_count - count("deferred = (SELECT true)")).label("eligible"),
        count(f"deferred = (SELECT false) AND class_rank = {CLASS_RANKS[RunClass.SUBAGENT]}").label("subagents"),
    ).where(
        sessions.c.id == waiting.c.id,
        sessions.c.held == 0,
        ~exists().where(session_owners.c.session_id == sessions.c.id),
    )
    if workspace_id is not None:
        per_session = per_session.where(sessions.c.workspace_id == workspace_id)
    ready = per_session.cte().prefix_with("MATERIALIZED").c
    sums = (func.coalesce(func.sum(column), 0) for column in (ready.eligible, ready.subagents))
    return select(*sums, func.count()).where(ready.eligible > 0)


def _read_count(connection: Connection, statement: object) -> int:
    return int(connection.execute(statement).scalar_one())  # type: ignore[call-overload]

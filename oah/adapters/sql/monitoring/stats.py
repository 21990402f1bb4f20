"""Query statistics for metrics, health checks and `oah doctor`, and repair queued-run counters."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from datetime import datetime, timedelta

from sqlalchemy import ColumnElement, Connection, case, distinct, exists, func, select, text

from oah.adapters.sql.columns import MICROSECOND, age_us
from oah.adapters.sql.db.rows import to_datetime
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.recovery.owners import ACTIVE
from oah.adapters.sql.schema.runs import RECOVERED, runs, session_owners, sessions, workspace_counters
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.lane import Lane
from oah.core.model.run import RecoveryState, RunStatus
from oah.ports.store.protocol import StoreCounts
from oah.ports.store.stats import LaneRunCounts, RecoveryStats

LOOKUP_BATCH_SIZE = 500
_SESSIONS = sessions
LANE_RUNS = (
    select(sessions.c.pool, sessions.c.agent, runs.c.status, func.count())
    .select_from(runs.join(sessions, sessions.c.id == runs.c.session_id))
    .where(text("runs.status IN ('running', 'waiting_tool')"))
    .group_by(sessions.c.pool, sessions.c.agent, runs.c.status)
)


class StatsRepository(Repository):
    """Repository for run and session statistics."""

    def get_counts(self, workspace_id: WorkspaceId | None, *, lease: timedelta) -> StoreCounts:
        """Count runs and sessions in one workspace or in all.

        This scans rows, so call it every few seconds rather than on every request.
        """
        workspace_filter: list[ColumnElement[bool]] = (
            [] if workspace_id is None else [runs.c.workspace_id == workspace_id]
        )
        by_status = select(runs.c.status, func.count()).where(*workspace_filter).group_by(runs.c.status)
        waiting = (
            select(func.count()).select_from(runs).where(text("status = 'queued' AND deferred"), *workspace_filter)
        )
        owners = select(func.count()).select_from(session_owners)
        if workspace_id is not None:
            owners = owners.join(sessions, sessions.c.id == session_owners.c.session_id).where(
                sessions.c.workspace_id == workspace_id
            )
        stale = owners.where(age_us(session_owners.c.seen_at) > lease // MICROSECOND)
        eligible = text("runs.status = 'queued' AND NOT runs.deferred")
        owned = exists().where(session_owners.c.session_id == sessions.c.id)
        ready = (
            select(
                func.count(),
                func.coalesce(func.sum(case((runs.c["class"] == "subagent", 1), else_=0)), 0),
                func.count(distinct(runs.c.session_id)),
            )
            .select_from(runs.join(sessions, sessions.c.id == runs.c.session_id))
            .where(eligible, sessions.c.held == 0, ~owned, *workspace_filter)
        )
        waits = exists().where(runs.c.session_id == session_owners.c.session_id, eligible)
        locked = owners.where(waits)
        with self._database.read() as connection:
            ready_runs, ready_subagents, ready_sessions = connection.execute(ready).one()
            found = {RunStatus(status): int(count) for status, count in connection.execute(by_status)}
            deferred = _read_count(connection, waiting)
            return StoreCounts(
                runs={status: found.get(status, 0) for status in RunStatus},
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
        """Add up the workspaces' counters of queued runs."""
        with self._database.read() as connection:
            return _read_count(connection, select(func.coalesce(func.sum(workspace_counters.c.queued), 0)))

    def count_runs_by_lane(self) -> dict[Lane, LaneRunCounts]:
        """Count the running and waiting runs of each lane."""
        found: dict[Lane, Counter[str]] = {}
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            for pool, agent, status, count in connection.execute(LANE_RUNS):
                found.setdefault(Lane(pool, agent), Counter())[status] += int(count)
        return {
            lane: LaneRunCounts(counts[RunStatus.RUNNING], counts[RunStatus.WAITING_TOOL])
            for lane, counts in found.items()
        }

    def filter_existing_sessions(self, sessions: Sequence[SessionId]) -> set[SessionId]:
        """Return the given session IDs that exist, querying in batches."""
        known: set[SessionId] = set()
        with self._database.read() as connection:
            for begin in range(0, len(sessions), LOOKUP_BATCH_SIZE):
                chosen = select(_SESSIONS.c.id).where(_SESSIONS.c.id.in_(sessions[begin : begin + LOOKUP_BATCH_SIZE]))
                known |= {SessionId(row[0]) for row in connection.execute(chosen)}
        return known

    def recovery_stats(self, workspace_id: WorkspaceId | None) -> RecoveryStats:
        """Summarize recovered runs by recovery state and reason."""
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
            counts[RecoveryState(state)] += count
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


def _read_count(connection: Connection, statement: object) -> int:
    return int(connection.execute(statement).scalar_one())  # type: ignore[call-overload]

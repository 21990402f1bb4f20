"""Read owner rows, which record the worker that owns each session and its last liveness mark."""

from collections.abc import Collection, Iterable, Sequence
from datetime import timedelta
from typing import Any

from sqlalchemy import Connection, Select, and_, select

from oah.adapters.sql.columns import MICROSECOND, age_us, in_values
from oah.adapters.sql.db.database import Database
from oah.adapters.sql.db.decoding import decode_or
from oah.adapters.sql.db.rows import to_datetime
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.runs.children import has_open_wait
from oah.adapters.sql.schema.runs import runs, session_owners, sessions, workers, workspaces
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import ClaimToken, RunId, SessionId, WorkerId, WorkspaceId
from oah.core.model.runs.run import ReadyClass, RunStatus, StopReason
from oah.core.model.runs.timeout import TimeoutReason
from oah.core.policy.recovery.lost_runs import parse_override
from oah.ports.store.protocol import OwnerRow

ACTIVE = ("running", "waiting_tool")
_AWAITS_AGENTS = (has_open_wait("children") & ~has_open_wait("question")).label("awaits_agents")


class OwnerRepository(Repository):
    """Repository for reading session owners. Implements `OwnerStore`, which documents the methods."""

    def list_owners(
        self, *, stale_for: timedelta | None = None, limit: int = 1_000, after: SessionId | None = None
    ) -> list[OwnerRow]:
        """Return a page of owner rows in session ID order.

        With `stale_for`, return only rows whose liveness mark is at least that old.
        """
        statement = _select_owners().limit(limit)
        if stale_for is not None:
            statement = statement.where(age_us(session_owners.c.seen_at) >= stale_for // MICROSECOND)
        if after is not None:
            statement = statement.where(session_owners.c.session_id > after)
        with self._database.read() as connection:
            return read_owners(self._database, connection, statement)

    def get_owners(self, sessions: Sequence[SessionId]) -> list[OwnerRow]:
        """Return the owner rows of the given sessions."""
        with self._database.read() as connection:
            return read_session_owners(self._database, connection, sessions)

    def list_owners_by_worker(self, workers: Sequence[WorkerId]) -> list[OwnerRow]:
        """Return all owner rows of the given worker incarnations."""
        with self._database.read() as connection:
            statement = _select_owners().where(in_values(connection, session_owners.c.worker_id, workers))
            return read_owners(self._database, connection, statement)

    def list_owners_by_name(self, name: str) -> list[OwnerRow]:
        ids = select(workers.c.id).where(workers.c.name == name)
        with self._database.read() as connection:
            return read_owners(self._database, connection, _select_owners().where(session_owners.c.worker_id.in_(ids)))

    def filter_names_owning_sessions(self, names: Collection[str], *, host: str | None = None) -> set[str]:
        statement = select(workers.c.name).join(session_owners, session_owners.c.worker_id == workers.c.id).distinct()
        if host is not None:
            statement = statement.where(workers.c.host == host)
        with self._database.read() as connection:
            return set(connection.execute(statement.where(in_values(connection, workers.c.name, names))).scalars())


def read_session_owners(database: Database, connection: Connection, ids: Iterable[str]) -> list[OwnerRow]:
    """Read the owner rows of the given sessions on an existing connection."""
    statement = _select_owners().where(in_values(connection, session_owners.c.session_id, list(ids)))
    return read_owners(database, connection, statement)


def read_owners(database: Database, connection: Connection, statement: Select[Any]) -> list[OwnerRow]:
    """Run a `_select_owners` query and add the ready class to use when restoring or recovering each session."""
    rows = connection.execute(statement).all()
    idle_sessions = [row.session_id for row in rows if row.run_id is None]
    queue_states = database.statements(connection).read_queue_states(idle_sessions) if idle_sessions else {}
    return [
        _owner_from_row(row, queue_states[row.session_id].waiting if row.session_id in queue_states else None)
        for row in rows
    ]


def is_cancellation(stop_reason: str | None) -> bool:
    """Return whether a stop applies to the whole run. A step or model timeout applies only to its attempt."""
    return (
        TimeoutReason.from_stop_reason(None if stop_reason is None else decode_or(StopReason, stop_reason, None))
        is None
    )


def read_count(record: object, name: str) -> int:
    """Return a counter of a recovery record, or 0 if it is missing or unreadable."""
    count = record.get(name) if isinstance(record, dict) else None
    return count if isinstance(count, int) else 0


def _select_owners() -> Select[*tuple[Any, ...]]:
    active = and_(runs.c.session_id == session_owners.c.session_id, runs.c.status.in_(ACTIVE))
    return (
        select(
            session_owners.c.session_id,
            session_owners.c.worker_id,
            session_owners.c.claim_token,
            session_owners.c.parked,
            session_owners.c.seen_at,
            age_us(session_owners.c.seen_at).label("age"),
            sessions.c.pool,
            sessions.c.agent,
            sessions.c.workspace_id,
            runs.c.id.label("run_id"),
            runs.c.status,
            _AWAITS_AGENTS,
            runs.c.attempt,
            runs.c.recovery_attempts,
            runs.c.recovery,
            runs.c.cancel_requested_at,
            runs.c.stop_reason,
            runs.c["class"].label("run_class"),
            runs.c.recovery_strategy,
            runs.c.recovery_max_attempts,
            workspaces.c.recovery_strategy.label("workspace_strategy"),
            workspaces.c.recovery_max_attempts.label("workspace_max_attempts"),
        )
        .select_from(
            session_owners.join(sessions, sessions.c.id == session_owners.c.session_id)
            .join(workspaces, workspaces.c.id == sessions.c.workspace_id)
            .outerjoin(runs, active)
        )
        .order_by(session_owners.c.session_id)
    )


def _owner_from_row(row: Any, waiting: ReadyClass | None) -> OwnerRow:
    """Decode an owner row, with defaults for unreadable values.

    Skipping the row instead would make its session look unowned.
    """
    return OwnerRow(
        session_id=SessionId(row.session_id),
        worker_id=WorkerId(row.worker_id),
        token=ClaimToken(row.claim_token),
        parked=bool(row.parked),
        seen_at=to_datetime(row.seen_at).isoformat(timespec="microseconds"),
        age=timedelta(microseconds=max(0, row.age)),
        lane=Lane(row.pool, row.agent),
        workspace_id=WorkspaceId(row.workspace_id),
        ready_class=waiting if row.run_id is None else decode_or(ReadyClass, row.run_class, ReadyClass.BACKGROUND),
        run_id=None if row.run_id is None else RunId(row.run_id),
        run_status=None if row.run_id is None else RunStatus(row.status),
        attempt=row.attempt or 0,
        recovery_attempts=row.recovery_attempts or 0,
        cancel_requested=row.cancel_requested_at is not None and is_cancellation(row.stop_reason),
        run_policy=parse_override(row.recovery_strategy, row.recovery_max_attempts),
        workspace_policy=parse_override(row.workspace_strategy, row.workspace_max_attempts),
        uncounted_losses=read_count(row.recovery, "uncounted_losses"),
        awaits_agents=bool(row.awaits_agents),
    )

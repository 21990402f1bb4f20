"""Find the sessions that take up storage, and close idle ones."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import asdict, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

from sqlalchemy import Connection, exists, func, or_, select, text
from sqlalchemy.dialects import postgresql, sqlite

from oah.adapters.sql.columns import MICROSECOND, now_plus_us
from oah.adapters.sql.db.decoding import decode_readable, row_decoder, skip_unreadable
from oah.adapters.sql.db.rows import SESSION_COLUMNS, decode_object, session_from_row
from oah.adapters.sql.db.transaction import Repository, pick_columns
from oah.adapters.sql.runs import transitions
from oah.adapters.sql.runs.session_audit import audit_session
from oah.adapters.sql.schema.blobs import session_activity
from oah.adapters.sql.schema.bus import bus_routes
from oah.adapters.sql.schema.fleet import schedules
from oah.adapters.sql.schema.maintenance import audit
from oah.adapters.sql.schema.runs import ACTIVE, runs, session_owners, sessions
from oah.core.model.artifact import is_snapshot_key, snapshot_timestamp
from oah.core.model.ids import WorkspaceId
from oah.core.model.report import EMPTY_REPORT, RunReport, report_from_dict
from oah.core.model.run import RunStatus
from oah.core.model.session import Session, SessionState
from oah.core.policy.maintenance.idle_sessions import Activity, IdleSession

_PAGE_ROWS = 200
_RECENT_RUNS = 50
_IS_OPEN = sessions.c.state == SessionState.OPEN


class SessionStorageRepository(Repository):
    """Implements `SessionStorageStore`."""

    def read_sessions(self, session_ids: Sequence[str]) -> Iterator[Session]:
        """Yield those of the sessions that exist."""
        for start in range(0, len(session_ids), _PAGE_ROWS):
            with self._database.read() as connection:
                page = _read_sessions(connection, session_ids[start : start + _PAGE_ROWS])
            yield from page

    def read_open_sessions(self) -> Iterator[Session]:
        """Yield all open sessions."""
        query = select(sessions.c.id).where(_IS_OPEN).order_by(sessions.c.id).limit(_PAGE_ROWS)
        ids: Sequence[str] = [""]
        while ids:
            with self._database.read() as connection:
                ids = connection.scalars(query.where(sessions.c.id > ids[-1])).all()
            yield from self.read_sessions(ids)

    def find_idle(self, age: timedelta, workspace_id: WorkspaceId | None) -> Iterator[IdleSession]:
        """Yield the open sessions that are older than `age`, and had no run or reopening during that time."""
        with self._database.read() as connection:
            cutoff = connection.execute(select(now_plus_us(-(age // MICROSECOND)))).scalar_one()
        conditions = [_IS_OPEN, sessions.c.created_at < cutoff]
        if workspace_id is not None:
            conditions.append(sessions.c.workspace_id == workspace_id)
        query = select(sessions.c.id).where(*conditions).order_by(sessions.c.id).limit(_PAGE_ROWS)
        after = ""
        while True:
            with self._database.read() as connection:
                ids = connection.scalars(query.where(sessions.c.id > after)).all()
                page = _describe_all(connection, ids)
            yield from (each for each in page if each.activity.last_at < cutoff)
            if len(ids) < _PAGE_ROWS:
                return
            after = ids[-1]

    def close_unchanged(self, idle: IdleSession) -> bool:
        """Close a session under its lock, unless it has changed since it was found."""
        session_id = idle.session.id
        with self._transaction([session_id]) as transaction:
            if _describe_all(transaction.connection, [session_id]) != [idle]:
                return False
            transitions.close_session(transaction, session_id)
            audit_session(transaction, session_id, "session.closed", by="system", data={"reason": "idle"})
        return True


def record_activity(connection: Connection, session_ids: Collection[str]) -> None:
    """Summarize the runs of the open ones among these locked sessions, before retention deletes any."""
    insert = postgresql.insert if connection.dialect.name == "postgresql" else sqlite.insert
    for session in _read_sessions(connection, session_ids):
        activity = None
        with skip_unreadable():
            activity = _read_activity(connection, session) if session.state is SessionState.OPEN else None
        if activity is not None:
            values = {"session_id": session.id, "snapshot": _get_snapshot(session), **asdict(activity)}
            statement = insert(session_activity).values(values)
            connection.execute(statement.on_conflict_do_update(index_elements=["session_id"], set_=values))


def _get_snapshot(session: Session) -> str | None:
    return None if session.home is None else session.home.snapshot


def _read_sessions(connection: Connection, session_ids: Collection[str]) -> list[Session]:
    query = select(*pick_columns(sessions, SESSION_COLUMNS)).where(sessions.c.id.in_(session_ids))
    return decode_readable(session_from_row, connection.execute(query.order_by(sessions.c.id)))


def _describe_all(connection: Connection, session_ids: Collection[str]) -> list[IdleSession]:
    return decode_readable(partial(_describe, connection), _read_sessions(connection, session_ids))


@row_decoder
def _report_from_row(row: Any) -> RunReport | None:
    if not row.attempt:
        return None
    report = report_from_dict(decode_object(row.report))
    # If the last attempt was lost, the report still has the diff of an earlier one.
    return report if row.attempt == 1 or row.status == RunStatus.COMPLETED else EMPTY_REPORT


def _describe(connection: Connection, session: Session) -> IdleSession:
    is_busy = or_(
        sessions.c.queued_count > 0,
        sessions.c.unsettled > 0,
        exists().where(runs.c.session_id == session.id, text(ACTIVE)),
        exists().where(session_owners.c.session_id == session.id),
    )
    is_automated = or_(*(exists().where(table.c.session_id == session.id) for table in (schedules, bus_routes)))
    query = select(is_busy, sessions.c.held, is_automated).where(sessions.c.id == session.id)
    busy, held, automated = map(bool, connection.execute(query).one())
    activity = _read_activity(connection, session) or _guess_activity(session)
    reopenings = select(func.max(audit.c.at)).where(audit.c.subject == session.id, audit.c.action == "session.reopened")
    if (reopened_at := connection.scalar(reopenings)) is not None:
        activity = replace(activity, last_at=max(activity.last_at, reopened_at))
    return IdleSession(session=session, activity=activity, is_busy=busy, is_held=held, is_automated=automated)


def _read_activity(connection: Connection, session: Session) -> Activity | None:
    """Add the session's latest runs to its stored summary."""
    stored = connection.execute(select(session_activity).where(session_activity.c.session_id == session.id)).first()
    activity = None if stored is None else Activity(stored.last_at, stored.secured_change)
    query = select(runs.c.id, runs.c.ended_at, runs.c.attempt, runs.c.status, runs.c.report)
    query = query.where(runs.c.session_id == session.id)
    query = query.where(runs.c.ended_at.is_not(None) if activity is None else runs.c.ended_at > activity.last_at)
    recent = connection.execute(query.order_by(runs.c.ended_at.desc()).limit(_RECENT_RUNS)).all()
    if stored is not None and not recent and stored.snapshot != _get_snapshot(session):
        return None
    if len(recent) == _RECENT_RUNS:  # The runs before these may have changed anything.
        activity = None
    for row in reversed(recent):
        report = _report_from_row(row)
        activity = (activity or Activity(row.ended_at)).after_run(row.ended_at, report)
    return activity


def _guess_activity(session: Session) -> Activity:
    """Date a session without runs. Releases up to 0.4.0 deleted runs without leaving a summary."""
    key = _get_snapshot(session)
    saved_at = snapshot_timestamp(key) if key and is_snapshot_key(key) else 0
    return Activity(max(session.created_at, datetime.fromtimestamp(saved_at, UTC)))

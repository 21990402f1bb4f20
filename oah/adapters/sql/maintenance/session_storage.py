"""Find the sessions that take up storage, and close idle ones."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import asdict, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import batched
from typing import Any

from sqlalchemy import Connection, Select, Table, Text, and_, cast, exists, func, literal, or_, select, text
from sqlalchemy.dialects import postgresql, sqlite

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import MICROSECOND, now_plus_us
from oah.adapters.sql.db.decoding import decode_or, decode_readable, row_decoder, skip_unreadable
from oah.adapters.sql.db.rows import SESSION_COLUMNS, decode_object, session_from_row
from oah.adapters.sql.db.transaction import Repository, pick_columns
from oah.adapters.sql.runs import transitions
from oah.adapters.sql.runs.conversations import SELECT_LAST_COMPLETED
from oah.adapters.sql.runs.session_audit import audit_session
from oah.adapters.sql.schema.blobs import idle_verdicts, session_activity
from oah.adapters.sql.schema.bus import bus_routes
from oah.adapters.sql.schema.fleet import schedules
from oah.adapters.sql.schema.maintenance import audit
from oah.adapters.sql.schema.runs import ACTIVE, runs, session_owners, sessions, workspaces
from oah.core.model.ids import WorkspaceId
from oah.core.model.runs.report import EMPTY_REPORT, RunReport, report_from_dict
from oah.core.model.runs.run import RunStatus
from oah.core.model.sessions.session import Session, SessionState
from oah.core.model.storage.artifact import is_snapshot_key, snapshot_timestamp
from oah.core.policy.maintenance.idle_sessions import Activity, IdleSession, KeepReason, Verdict
from oah.core.policy.storage.ownership import Deployment

_PAGE_ROWS = 200
_RECENT_RUNS = 50
_RESTORE_ACTION = "database.restored"
_RESTORE_SUBJECT = "database"
_IS_OPEN = sessions.c.state == SessionState.OPEN
_IS_BUSY = or_(
    sessions.c.queued_count > 0,
    sessions.c.unsettled > 0,
    exists().where(runs.c.session_id == sessions.c.id, text(ACTIVE)),
    exists().where(session_owners.c.session_id == sessions.c.id),
)
_IS_AUTOMATED = or_(*(exists().where(table.c.session_id == sessions.c.id) for table in (schedules, bus_routes)))
_REOPENED_AT = (
    select(func.max(audit.c.at))
    .where(audit.c.subject == sessions.c.id, audit.c.action == "session.reopened")
    .correlate(sessions)
    .scalar_subquery()
)
# Each step of a run adds an event. A reopening, an upload and a repeated save need not.
_VERSION = (
    cast(sessions.c.event_seq, Text)
    + " "
    + func.coalesce(cast(_REOPENED_AT, Text), "")
    + " "
    + cast(sessions.c.has_uploads, Text)
    + " "
    + func.coalesce(cast(sessions.c.home, Text), "")
)
_VERDICT_IS_CURRENT = and_(idle_verdicts.c.session_id == sessions.c.id, idle_verdicts.c.version == _VERSION)


class SessionStorageRepository(Repository):
    """Finds the sessions that take up storage, and closes idle sessions. Implements `SessionStorageStore`."""

    def read_deployment(self) -> Deployment:
        # The identity is the time at which the first migration created the default workspace.
        name = func.current_database() if self._database.dialect == "postgresql" else literal("SQLite")
        restores = select(func.max(audit.c.at)).where(
            audit.c.subject == _RESTORE_SUBJECT, audit.c.action == _RESTORE_ACTION
        )
        query = select(name, workspaces.c.created_at, restores.scalar_subquery()).where(workspaces.c.id == "default")
        with self._database.read() as connection:
            database, created_at, restored_at = connection.execute(query).one()
        return Deployment(database=database, created_at=created_at, restored_at=restored_at)

    def record_restore(self) -> None:
        with self._database.write() as connection:
            write_audit_entries(connection, [build_audit_entry("system", _RESTORE_ACTION, _RESTORE_SUBJECT)])

    def read_newest_sessions(self, limit: int) -> Iterator[Session]:
        # Session IDs sort by creation time.
        with self._database.read() as connection:
            ids = connection.scalars(select(sessions.c.id).order_by(sessions.c.id.desc()).limit(limit)).all()
        return self.read_sessions(ids)

    def read_sessions(self, session_ids: Sequence[str]) -> Iterator[Session]:
        for batch in batched(session_ids, _PAGE_ROWS):
            with self._database.read() as connection:
                page = _read_sessions(connection, batch)
            yield from page

    def read_usable_sessions(self, closed_within: timedelta | None) -> Iterator[Session]:
        query = select(sessions.c.id).where(sessions.c.home.is_not(None)).order_by(sessions.c.id).limit(_PAGE_ROWS)
        if closed_within is not None:
            query = query.where(or_(_IS_OPEN, sessions.c.closed_at > now_plus_us(-(closed_within // MICROSECOND))))
        ids: Sequence[str] = [""]
        while ids:
            with self._database.read() as connection:
                ids = connection.scalars(query.where(sessions.c.id > ids[-1])).all()
            yield from self.read_sessions(ids)

    def find_without_files(self, session_ids: Sequence[str], age: timedelta) -> Iterator[str]:
        is_recent = or_(sessions.c.closed_at.is_(None), sessions.c.closed_at > now_plus_us(-(age // MICROSECOND)))
        query = select(sessions.c.id, sessions.c.home, or_(_IS_OPEN, _IS_BUSY, is_recent))
        for page in batched(session_ids, _PAGE_ROWS):
            with self._database.read() as connection:
                rows = connection.execute(query.where(sessions.c.id.in_(page))).all()
            yield from set(page).difference(name for name, home, is_live in rows if is_live or _names_files(home))

    def find_unknown_sessions(self, session_ids: Sequence[str]) -> Iterator[str]:
        return self._find_unknown(sessions, session_ids)

    def find_unknown_runs(self, run_ids: Sequence[str]) -> Iterator[str]:
        return self._find_unknown(runs, run_ids)

    def _find_unknown(self, table: Table, ids: Sequence[str]) -> Iterator[str]:
        for page in batched(ids, _PAGE_ROWS):
            with self._database.read() as connection:
                known = connection.scalars(select(table.c.id).where(table.c.id.in_(page))).all()
            yield from set(page).difference(known)

    def find_completed_snapshot(self, session_id: str) -> str | None:
        with self._database.read() as connection:
            run_id = connection.scalar(
                select(SELECT_LAST_COMPLETED.scalar_subquery()).where(sessions.c.id == session_id)
            )
            report = connection.scalar(select(runs.c.report).where(runs.c.id == run_id))
        return report_from_dict(decode_object(report)).snapshot

    def read_idle_limits(self) -> dict[WorkspaceId, timedelta]:
        days = workspaces.c.idle_session_days
        with self._database.read() as connection:
            rows = connection.execute(select(workspaces.c.id, days).where(days.is_not(None)))
            return {row.id: timedelta(days=row.idle_session_days) for row in rows}

    def find_idle(
        self, age: timedelta, workspace_id: WorkspaceId | None, *, with_kept: bool = True, only_routes: bool = False
    ) -> Iterator[IdleSession]:
        with self._database.read() as connection:
            cutoff = connection.execute(select(now_plus_us(-(age // MICROSECOND)))).scalar_one()
            conditions = [_IS_OPEN, sessions.c.created_at < cutoff]
            if workspace_id is not None:
                conditions.append(sessions.c.workspace_id == workspace_id)
            if only_routes:
                conditions.append(sessions.c.id.in_(select(bus_routes.c.session_id)))
            remembered = _select_remembered(with_kept=with_kept).where(*conditions, idle_verdicts.c.last_at < cutoff)
            rows = connection.execute(remembered).all()
            is_remembered = exists().where(_VERDICT_IS_CURRENT)
            ids = connection.scalars(select(sessions.c.id).where(*conditions, ~is_remembered)).all()
        for chunk in batched(rows, _PAGE_ROWS):
            yield from decode_readable(_remembered_from_row, chunk)
        ids = sorted(set(ids).difference(row.id for row in rows))
        for batch in batched(ids, _PAGE_ROWS):
            with self._database.read() as connection:
                page = _describe_all(connection, batch)
            yield from (each for each in page if each.activity.last_at < cutoff)

    def remember(self, idle: IdleSession, verdict: Verdict) -> None:
        values = {"version": idle.version, "work": verdict.work, **asdict(idle.activity)}
        with self._database.write() as connection:
            insert = postgresql.insert if connection.dialect.name == "postgresql" else sqlite.insert
            statement = insert(idle_verdicts).values(session_id=idle.session.id, **values)
            connection.execute(statement.on_conflict_do_update(index_elements=["session_id"], set_=values))

    def close_unchanged(self, idle: IdleSession) -> bool:
        session_id = idle.session.id
        with self._transaction([session_id]) as transaction:
            if _describe_all(transaction.connection, [session_id]) != [idle]:
                return False
            transitions.close_session(transaction, session_id)
            audit_session(transaction, session_id, "session.closed", by="system", data={"reason": "idle"})
        return True


def record_activity(connection: Connection, session_ids: Collection[str]) -> None:
    """Store a summary of each open session's runs, before retention deletes any of those runs.

    The caller must have locked the sessions.
    """
    insert = postgresql.insert if connection.dialect.name == "postgresql" else sqlite.insert
    for session in _read_sessions(connection, session_ids):
        activity = None
        with skip_unreadable():
            activity = _read_activity(connection, session) if session.state is SessionState.OPEN else None
        if activity is not None:
            values = {"session_id": session.id, "snapshot": _get_snapshot(session), **asdict(activity)}
            statement = insert(session_activity).values(values)
            connection.execute(statement.on_conflict_do_update(index_elements=["session_id"], set_=values))


def _names_files(home: object) -> bool:
    """Return whether the stored record of a session's home may refer to blobs, which retention must delete."""
    return bool(home.get("archive") or home.get("generation")) if isinstance(home, dict) else home is not None


def _get_snapshot(session: Session) -> str | None:
    return None if session.home is None else session.home.snapshot


def _read_sessions(connection: Connection, session_ids: Collection[str]) -> list[Session]:
    query = select(*pick_columns(sessions, SESSION_COLUMNS)).where(sessions.c.id.in_(session_ids))
    return decode_readable(session_from_row, connection.execute(query.order_by(sessions.c.id)))


def _describe_all(connection: Connection, session_ids: Collection[str]) -> list[IdleSession]:
    # The versions are read first, so that a change during the other reads makes them outdated.
    rows = connection.execute(select(sessions.c.id, _VERSION.label("version")).where(sessions.c.id.in_(session_ids)))
    versions = {row.id: row.version for row in rows}
    described = decode_readable(partial(_describe, connection), _read_sessions(connection, versions))
    return [replace(each, version=versions[each.session.id]) for each in described]


def _select_remembered(*, with_kept: bool) -> Select[Any]:
    verdict = idle_verdicts.c
    facts = (verdict.version, verdict.last_at, verdict.secured_change, verdict.work)
    flags = (_IS_BUSY, sessions.c.held, _IS_AUTOMATED)
    query = select(*pick_columns(sessions, SESSION_COLUMNS), *facts, *flags).where(_VERDICT_IS_CURRENT)
    if not with_kept:
        query = query.where(verdict.work.is_(None), sessions.c.held == 0, ~_IS_AUTOMATED)
    return query.order_by(sessions.c.id)


@row_decoder
def _remembered_from_row(row: Any) -> IdleSession:
    version, last_at, secured_change, work, busy, held, automated = row[len(SESSION_COLUMNS) :]
    return IdleSession(
        session=session_from_row(row[: len(SESSION_COLUMNS)]),
        activity=Activity(last_at, secured_change),
        is_busy=bool(busy),
        is_held=bool(held),
        is_automated=bool(automated),
        version=version,
        verdict=Verdict(None if work is None else decode_or(KeepReason, work, KeepReason.FILES)),
    )


@row_decoder
def _report_from_row(row: Any) -> RunReport | None:
    if not row.attempt:
        return None
    report = report_from_dict(decode_object(row.report))
    # If the last attempt was lost, the report still has the diff of an earlier one.
    return report if row.attempt == 1 or row.status == RunStatus.COMPLETED else EMPTY_REPORT


def _describe(connection: Connection, session: Session) -> IdleSession:
    query = select(_REOPENED_AT, _IS_BUSY, sessions.c.held, _IS_AUTOMATED).where(sessions.c.id == session.id)
    reopened_at, *flags = connection.execute(query).one()
    busy, held, automated = map(bool, flags)
    activity = _read_activity(connection, session) or _guess_activity(session)
    if reopened_at is not None:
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
    """Estimate the last activity of a session without runs, from its creation and its last snapshot.

    Releases up to 0.4.0 deleted runs without leaving a summary.
    """
    key = _get_snapshot(session)
    saved_at = snapshot_timestamp(key) if key and is_snapshot_key(key) else 0
    return Activity(max(session.created_at, datetime.fromtimestamp(saved_at, UTC)))

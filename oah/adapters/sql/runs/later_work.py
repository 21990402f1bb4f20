"""Move a conversation's later work to the session that a rewind has created: queued runs, schedules and uploads."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from sqlalchemy import Connection, Row, insert, select, text, update

from oah.adapters.sql.columns import from_us, now
from oah.adapters.sql.db.rows import RUN_COLUMNS, decode_description, run_from_row, session_from_row
from oah.adapters.sql.db.transaction import NewEvent, Transaction, pick_columns
from oah.adapters.sql.runs.admission import Entry, admit
from oah.adapters.sql.runs.current_work import list_current_runs
from oah.adapters.sql.runs.uploads import add_upload
from oah.adapters.sql.schema.fleet import schedules
from oah.adapters.sql.schema.results import session_uploads
from oah.adapters.sql.schema.runs import QUEUED, run_settings, runs, sessions
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.runs.event import EventType
from oah.core.model.runs.run import ReadyClass, RunKind
from oah.core.model.sessions.session import HoldReason, Session
from oah.core.model.storage.session_file import Upload
from oah.core.options import MOVED_FROM
from oah.core.policy.access.entrances import Origin
from oah.errors import Conflict, PayloadTooLarge
from oah.ports.store.types import AcceptedRun


def lock_schedules(connection: Connection, workspace_id: WorkspaceId, session_id: SessionId) -> None:
    """Lock a session's schedules. Call this before locking the session, which is the order of a firing."""
    own = select(schedules.c.id).filter_by(workspace_id=workspace_id, session_id=session_id)
    connection.execute(own.order_by(schedules.c.id).with_for_update())


def move_schedules(connection: Connection, workspace_id: WorkspaceId, source: SessionId, target: SessionId) -> None:
    """Let the schedules of `source` submit to `target`. A firing that was already prepared is prepared again."""
    own = update(schedules).filter_by(workspace_id=workspace_id, session_id=source)
    connection.execute(own.values(session_id=target, updated_at=now()))


def move_runs(transaction: Transaction, source: SessionId, target: Session) -> list[AcceptedRun]:
    """Move the queued prompts of a locked session to a new one, with their order and their settings.

    A wake stays behind. Raises Conflict `session_busy` if the session has current work.
    """
    connection = transaction.connection
    if list_current_runs(transaction.hot, source):
        message = f"session {source} has a run that is active or waits for its next attempt"
        raise Conflict(message, code="session_busy", hint="wait for that run, or cancel it")
    queued = select(*pick_columns(runs, RUN_COLUMNS)).filter_by(session_id=source, kind=RunKind.PROMPT.value)
    rows = connection.execute(queued.where(text(QUEUED)).order_by(runs.c.position)).all()
    if not rows:
        return []
    admit(
        transaction.hot,
        Origin.REWIND,
        (Entry(target.workspace_id, target.id, row.actor or "", row.input) for row in rows),
    )
    _copy_settings(connection, source, target.id, {row.settings_version for row in rows})
    _place_runs(connection, rows, target.id)
    workspace_id = target.workspace_id
    transaction.adjust_queued_counts({(source, workspace_id): -len(rows), (target.id, workspace_id): len(rows)})
    transaction.append_events(
        [NewEvent(source, EventType.RUN_MOVED, row.id, row.attempt, {"session_id": target.id}) for row in rows]
    )
    moved = select(*pick_columns(runs, RUN_COLUMNS)).filter_by(session_id=target.id).order_by(runs.c.position)
    return _announce(transaction, connection.execute(moved).all(), target)


def copy_uploads(connection: Connection, source: SessionId, target: SessionId, files: Sequence[Upload]) -> list[str]:
    """Give `target` the uploads that SQL holds for `source`, and then `files`. Return the paths that do not fit."""
    rows = connection.execute(select(session_uploads).filter_by(session_id=source).order_by(session_uploads.c.path))
    uploads = {row.path: Upload(row.path, row.content, row.executable) for row in rows}
    refused = []
    for upload in (*uploads.values(), *(each for each in files if each.path not in uploads)):
        try:
            add_upload(connection, target, upload)
        except Conflict, PayloadTooLarge:
            refused.append(upload.path)
    return refused


def _copy_settings(connection: Connection, source: SessionId, target: SessionId, versions: set[int | None]) -> None:
    used = select(run_settings).filter_by(session_id=source).where(run_settings.c.version.in_(versions - {None}))
    for copy in connection.execute(used).mappings().all():
        connection.execute(insert(run_settings).values({**copy, "session_id": target}))


def _place_runs(connection: Connection, rows: Sequence[Row[Any]], target: SessionId) -> None:
    """Number the runs as a new session would. Those that were put at the front keep a position below one."""
    in_front = sum(row.position <= 0 for row in rows)
    for position, row in enumerate(rows, 1 - in_front):
        options = {MOVED_FROM: row.session_id, **decode_description(row.options)}
        values = {"session_id": target, "position": position, "options": options, "dispatched_epoch": ""}
        connection.execute(update(runs).filter_by(id=row.id).values(values))
    counters = {"next_position": len(rows) - in_front + 1, "front_position": -in_front}
    connection.execute(update(sessions).filter_by(id=target).values(counters))


def keep_pause(transaction: Transaction, source: SessionId, target: SessionId) -> None:
    """Pause `target` if `source` is paused, because the pause applies to the conversation."""
    if HoldReason.PAUSED in session_from_row(transaction.sessions[source]).holds:
        transaction.hot.set_holds(target, {HoldReason.PAUSED.value: None})


def _announce(transaction: Transaction, rows: Sequence[Row[Any]], target: Session) -> list[AcceptedRun]:
    moved = [run_from_row(row) for row in rows]
    events = [
        NewEvent(
            target.id, EventType.RUN_QUEUED, run.id, run.attempt, {"class": run.run_class, "position": run.position}
        )
        for run in moved
    ]
    current = from_us(transaction.read_queue_state(target.id).now_us)
    delays = (max(run.due_at - current, timedelta(0)) if run.deferred and run.due_at else None for run in moved)
    return [
        AcceptedRun(run, target.lane, ReadyClass(run.run_class.value), delay, number)
        for run, delay, number in zip(moved, delays, transaction.append_events(events), strict=True)
    ]

"""Queue the hook calls of runs that were stopped or timed out while they slept.

A sleeping run has no worker, so any worker of its lane calls the hooks later. The queue is the table `worker_commands`.
Its rows name a lane in place of a worker, so earlier releases ignore them.
"""

from collections.abc import Sequence
from datetime import timedelta
from typing import Any

from sqlalchemy import Connection, Select, insert, select, update

from oah.adapters.sql.columns import age_us, now
from oah.adapters.sql.db.decoding import decode_readable, row_decoder
from oah.adapters.sql.schema.runs import worker_commands
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.hook import HookSubject, OwedHooks
from oah.core.model.runs.run import RunError, RunStatus

_KIND = "hooks"
_PREFIX = "lane:"
_SCALING_WINDOW = timedelta(hours=1)
"""How long a queued hook call counts as work when its pool is scaled.

Without this limit, a call for a profile that no worker serves would count for ever.
"""
_rows = worker_commands.c


def add(connection: Connection, owed: OwedHooks) -> None:
    """Queue a run's final hook calls. Call this in the transaction that ends the run."""
    subject = owed.subject
    data = {
        "session_id": subject.session_id,
        "workspace_id": subject.workspace_id,
        "status": owed.status.value,
        "error": owed.error and [owed.error.code, owed.error.message],
        "stop_reason": owed.stop_reason,
    }
    target = {"worker_id": _address(subject.lane), "run_id": subject.run_id, "attempt": subject.attempt}
    connection.execute(
        insert(worker_commands).values(kind=_KIND, given_by=owed.stopped_by, data=data, at=now(), **target)
    )


def select_waiting(lanes: Sequence[Lane]) -> Select[Any]:
    """Build a query for the IDs of the lanes' queued hook calls that no worker has taken."""
    return select(_rows.id).where(_rows.worker_id.in_([_address(lane) for lane in lanes]), _rows.taken_at.is_(None))


def take(connection: Connection, ids: Sequence[int]) -> list[OwedHooks]:
    """Mark queued hook calls as taken and return them. Calls that another worker has taken meanwhile are skipped."""
    statement = update(worker_commands).where(_rows.id.in_(ids), _rows.taken_at.is_(None)).values(taken_at=now())
    columns = (_rows.id, _rows.worker_id, _rows.given_by, _rows.run_id, _rows.attempt, _rows.data)
    return decode_readable(_decode, connection.execute(statement.returning(*columns)).all())


def list_lanes(connection: Connection) -> list[Lane]:
    """Return the lanes that have recent hook calls which no worker has taken."""
    is_recent = age_us(_rows.at) < _SCALING_WINDOW // timedelta(microseconds=1)
    statement = select(_rows.worker_id).where(_rows.taken_at.is_(None), _rows.kind == _KIND, is_recent).distinct()
    return list(map(_parse_address, connection.execute(statement).scalars()))


def _address(lane: Lane) -> str:
    return f"{_PREFIX}{lane.pool}/{lane.profile}"


def _parse_address(address: str) -> Lane:
    pool, _, profile = address.removeprefix(_PREFIX).partition("/")
    return Lane(pool, profile)


@row_decoder
def _decode(row: Any) -> OwedHooks:
    data = row.data
    subject = HookSubject(
        run_id=RunId(row.run_id),
        attempt=row.attempt,
        session_id=SessionId(data["session_id"]),
        workspace_id=WorkspaceId(data["workspace_id"]),
        lane=_parse_address(row.worker_id),
    )
    return OwedHooks(
        subject=subject,
        status=RunStatus(data["status"]),
        error=RunError(*data["error"]) if data["error"] else None,
        stopped_by=row.given_by,
        stop_reason=data["stop_reason"],
    )

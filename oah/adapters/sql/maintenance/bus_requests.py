"""Decide when the outcome of a bus request's run is final.

The response and the refusal of a requeue use the same condition, so that a caller never acts on a failure that a
requeue then overturns. While its session is open, a quarantine is not final until the run's deadline, or else for
`QUARANTINE_PATIENCE`.
"""

from collections.abc import Collection

from sqlalchemy import Connection, and_, case, exists, func, or_, select

from oah.adapters.sql.columns import MICROSECOND, in_values, now, now_plus_us
from oah.adapters.sql.schema.bus import bus_tables
from oah.adapters.sql.schema.bus_messages import reset_dead_rows
from oah.adapters.sql.schema.runs import runs, sessions
from oah.core.model.ids import RunId
from oah.core.model.messaging.bus import (
    AGENTS,
    QUARANTINE_PATIENCE,
    REQUEST_ID_KEY,
    MessageKind,
    ProgressState,
)
from oah.core.model.runs.run import RecoveryState, RunStatus
from oah.core.model.sessions.session import SessionState
from oah.errors import Conflict

_request = bus_tables.inbox.alias("request").c
_session = sessions.alias("requeued_in").c
_AWAITS_DECISION = and_(
    func.coalesce(runs.c.recovery_state, "") == RecoveryState.QUARANTINED.value,
    exists().where(_session.id == runs.c.session_id, _session.state == SessionState.OPEN.value).correlate(runs),
    case(
        (runs.c.deadline_at.is_(None), runs.c.ended_at > now_plus_us(-(QUARANTINE_PATIENCE // MICROSECOND))),
        else_=runs.c.deadline_at > now(),
    ),
)
RUN_PROGRESS = case(
    (runs.c.status == RunStatus.QUEUED.value, ProgressState.QUEUED.value),
    (runs.c.status == RunStatus.RUNNING.value, ProgressState.RUNNING.value),
    (runs.c.status == RunStatus.WAITING_TOOL.value, ProgressState.WAITING.value),
    (_AWAITS_DECISION, ProgressState.QUARANTINED.value),
    else_=ProgressState.FINISHED.value,
)
IS_ANSWERED = exists().where(
    _request.correlation_id == runs.c.metadata[REQUEST_ID_KEY].as_string(),
    _request.kind == MessageKind.REQUEST.value,
    _request.workspace_id == runs.c.workspace_id,
    _request.owner == AGENTS,
    or_(_request.finished_at.is_not(None), _request.target != runs.c.id, ~_AWAITS_DECISION),
)
"""Whether an ended run belongs to a request whose response is sent, is due, or will come from another run."""


def filter_answered(connection: Connection, run_ids: Collection[RunId]) -> set[RunId]:
    """Return those of these ended runs whose outcome is final for a caller on the bus."""
    return set(connection.scalars(select(runs.c.id).where(in_values(connection, runs.c.id, run_ids), IS_ANSWERED)))


def redrive_bus_message(connection: Connection, subject: str) -> None:
    """Return the outbox row of a dead letter to PENDING. Raises Conflict if it no longer exists."""
    _, request_id, row = subject.split(":")
    outbox = bus_tables.outbox
    if not reset_dead_rows(connection, outbox, outbox.c.seq == int(row), outbox.c.correlation_id == request_id):
        raise Conflict(f"retention has deleted the bus message of request {request_id}", code="not_redrivable")

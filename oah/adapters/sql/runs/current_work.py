"""Define a session's current work, and find the run that it executes last.

A run is *current* from its first attempt until it ends. That includes the time between two attempts, whatever has ended
the earlier one. A manually requeued run is new work until it starts again.
"""

from typing import Any

from sqlalchemy import ColumnElement, bindparam, func, literal_column, select, text, union_all

from oah.adapters.sql.db.constant import Statement
from oah.adapters.sql.db.statements import Statements
from oah.adapters.sql.schema.runs import ACTIVE, ELIGIBLE, QUEUED, run_events, runs, sessions
from oah.core.model.runs.event import EventType
from oah.core.model.runs.run import RunStatus, StartReason

BETWEEN_ATTEMPTS = f"{QUEUED} AND attempt > 0 AND queued_reason <> '{StartReason.REQUEUED}'"
_OF_SESSION = select(runs.c.id, runs.c.parent_run_id).where(runs.c.session_id == bindparam("session"))
_READ_CURRENT = Statement(
    select(union_all(_OF_SESSION.where(text(ACTIVE)), _OF_SESSION.where(text(BETWEEN_ATTEMPTS))).subquery())
)

_LAST_EVENTS = [EventType.RUN_RETRYING.value, *(f"run.{status}" for status in RunStatus if status.terminal)]
_RECENT_RUNS = 100


def list_current_runs(sql: Statements, session_id: str) -> list[Any]:
    """Return the `id` and the `parent_run_id` of each of a session's current runs."""
    return sql.execute(_READ_CURRENT, session=session_id)()


def select_last_run(*conditions: ColumnElement[bool]) -> ColumnElement[Any]:
    """Build the ID of the matching run that the enclosing query's session executes last, unless that one is delayed.

    No index has a session's runs in this order, and a session can have very many. Its events name the run that ended
    last. Once retention has deleted them, the newest runs are compared.
    """
    own = select(runs.c.id).where(runs.c.session_id == sessions.c.id, *conditions).correlate(sessions)
    ended_last = (
        select(run_events.c.run_id)
        .where(run_events.c.session_id == sessions.c.id, run_events.c.type.in_(_LAST_EVENTS))
        .order_by(run_events.c.number.desc())
        .correlate(sessions)
    )
    newest = own.order_by(runs.c.created_at.desc(), runs.c.id.desc()).limit(_RECENT_RUNS)
    choices = (
        own.where(literal_column(ELIGIBLE)).order_by(runs.c.position.desc()),
        own.where(literal_column(ACTIVE)),
        own.where(runs.c.id == ended_last.limit(1).scalar_subquery()),
        select(runs.c.id).where(runs.c.id.in_(newest)).order_by(runs.c.ended_at.desc().nulls_last()).correlate(None),
    )
    return func.coalesce(*(each.limit(1).scalar_subquery() for each in choices))

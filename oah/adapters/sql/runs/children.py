"""Create child sessions, and find the runs that have unfinished children."""

from collections.abc import Sequence

from sqlalchemy import (
    ColumnElement,
    Text,
    case,
    cast,
    exists,
    false,
    select,
    text,
)

from oah.adapters.sql.columns import is_among
from oah.adapters.sql.db.constant import Statement
from oah.adapters.sql.db.rows import SESSION_COLUMNS, session_from_row
from oah.adapters.sql.db.statements import Statements
from oah.adapters.sql.db.text import require_storable
from oah.adapters.sql.db.transaction import Repository, pick_columns
from oah.adapters.sql.runs.child_limits import require_active_parent
from oah.adapters.sql.runs.descendants import LIVE
from oah.adapters.sql.runs.sessions import insert_session
from oah.adapters.sql.schema.runs import LIVE_CHILD, run_steps, runs, sessions
from oah.core.model.ids import RunId
from oah.core.model.runs.step import StepKind
from oah.core.model.sessions.session import Session
from oah.errors import Conflict
from oah.ports.store.sessions.children import ParentAttempt

_child = runs.alias("child")
_LIVE_CHILD_ELSEWHERE = select(_child.c.id).where(
    _child.c.parent_run_id == runs.c.id, text(LIVE_CHILD), _child.c.session_id != runs.c.session_id
)
_READ_LIVE_CHILD = Statement(
    select(runs.c.id, _LIVE_CHILD_ELSEWHERE.limit(1).label("child")).where(is_among(runs.c.id, "runs"))
)


def find_runs_with_live_children(sql: Statements, of: Sequence[RunId]) -> set[RunId]:
    """Return the given runs that have unfinished children in other sessions.

    A child in the parent's own session cannot start until the parent ends, so it does not count.
    """
    if not of:
        return set()
    return {RunId(row.id) for row in sql.execute(_READ_LIVE_CHILD, runs=of)() if row.child is not None}


class ChildRunRepository(Repository):
    """Repository for child runs and sessions. Implements `ChildRunStore`, which documents the methods."""

    def open_child_session(self, session: Session, parent: ParentAttempt) -> tuple[Session, bool]:
        # The lock on the parent's session prevents the parent's attempt from ending concurrently.
        require_storable(id=session.id)
        with self._transaction([parent.session_id]) as transaction:
            row = require_active_parent(transaction.hot.read_parents([parent.run_id]), parent)
            statement = select(*pick_columns(sessions, SESSION_COLUMNS)).where(sessions.c.id == session.id)
            found = transaction.connection.execute(statement).first()
            if found is not None:
                earlier = session_from_row(found)
                if (earlier.parent_run_id, earlier.lane) != (parent.run_id, session.lane):
                    raise Conflict("the idempotency key was used for another session", code="idempotency_conflict")
                return earlier, True
            if row.opened >= parent.bounds.in_all:
                raise Conflict(f"a run may open at most {parent.bounds.in_all} sessions", code="too_many_children")
            insert_session(transaction.connection, session)
            return session_from_row(transaction.connection.execute(statement).one()), False

    def list_parents_with_live_children(self, *, after: RunId | None, limit: int) -> list[RunId]:
        statement = (
            select(runs.c.parent_run_id)
            .where(runs.c.parent_run_id.is_not(None), runs.c.status.in_(LIVE), runs.c.cancel_requested_at.is_(None))
            .distinct()
            .order_by(runs.c.parent_run_id)
            .limit(limit)
        )
        if after is not None:
            statement = statement.where(runs.c.parent_run_id > after)
        with self._database.read() as connection:
            return [RunId(row[0]) for row in connection.execute(statement)]

    def filter_runs_with_live_children(self, runs: Sequence[RunId]) -> set[RunId]:
        if not runs:
            return set()
        with self._database.lookup() as sql:
            return find_runs_with_live_children(sql, runs)


def has_open_wait(key: str, *conditions: ColumnElement[bool]) -> ColumnElement[bool]:
    """Build the SQL condition that a run is waiting, and that its open wait step has `key` in its JSON data."""
    step = run_steps.c
    is_open = (
        step.run_id == runs.c.id,
        step.attempt == runs.c.attempt,
        step.kind == StepKind.WAIT.value,
        step.ended_at.is_(None),
    )
    has_key = cast(step.data, Text).contains(f'"{key}":')  # Damaged JSON must not fail the query of all owners.
    found = exists().where(*is_open, has_key, *conditions)
    return case((runs.c.status == "waiting_tool", found), else_=false())  # A running run's steps are not read.

"""Store, release and cancel the runs that wait for other runs. See `oah.core.policy.runs.predecessors`."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import timedelta
from typing import Any, cast

from sqlalchemy import ColumnElement, Connection, bindparam, exists, insert, select, text, update

from oah.adapters.sql.columns import MICROSECOND, in_values, now_plus_us
from oah.adapters.sql.db.constant import Statement
from oah.adapters.sql.db.rows import run_from_row
from oah.adapters.sql.db.statements import Statements
from oah.adapters.sql.db.transaction import Repository, Transaction
from oah.adapters.sql.runs import transitions
from oah.adapters.sql.runs.list_filters import follows_any
from oah.adapters.sql.runs.runs import cancel_locked_runs, load_runs
from oah.adapters.sql.schema.runs import ENDED, HAS_START_TIMEOUT, NEVER, run_dependencies, runs, shared_results
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import Run, RunStatus, StopReason
from oah.core.options import REQUIRE_AFTER, RunOptions
from oah.core.policy.runs.predecessors import Obstacle, count_as, find_obstacle
from oah.ports.store.runs.dependents import SettledDependents
from oah.ports.store.types import NewRun

WAITING_COLUMNS = {"deferred": True, "due_at": NEVER, "start_by": NEVER}
"""The values that make a requeued dependent wait again."""
IS_WAITING = (text(HAS_START_TIMEOUT), runs.c.start_by >= NEVER)
"""Finds the waiting dependents in a small index, however many other runs are delayed."""

_edge = run_dependencies.c
_predecessor = runs.alias("predecessor")
_INSERT_EDGE = Statement(insert(run_dependencies).values(run_id=bindparam("run"), predecessor_id=bindparam("earlier")))
_WAITING = select(
    runs.c.id,
    runs.c.session_id,
    runs.c.position,
    runs.c.start_by,
    runs.c.options["after"].label("after"),
    runs.c.options["after_failure"].as_string().label("after_failure"),
).where(*IS_WAITING)
_PREDECESSOR_ENDED = select(_predecessor.c.ended_at.is_not(None)).where(_predecessor.c.id == _edge.predecessor_id)
_HAS_ENDED_PREDECESSOR = exists().where(_edge.run_id == runs.c.id, _PREDECESSOR_ENDED.scalar_subquery().is_not(False))
"""Keeps a pass from decoding the dependents whose predecessors are all unfinished. A deleted one counts as ended."""


class DependentRepository(Repository):
    """Repository for dependents. Implements `DependentStore`, which documents the methods."""

    def has_waiting_dependents(self) -> bool:
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            return connection.scalar(select(runs.c.id).where(*IS_WAITING).limit(1)) is not None

    def list_ended_predecessors(self, within: timedelta) -> list[RunId]:
        since = select(now_plus_us(-(within // MICROSECOND))).scalar_subquery()
        # As a scalar subquery, this cannot become a join that starts from all dependencies.
        follower = select(_edge.run_id).where(_edge.predecessor_id == runs.c.id).limit(1).scalar_subquery()
        query = select(runs.c.id).where(text(ENDED), runs.c.ended_at >= since, follower.is_not(None))
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            return list(connection.scalars(query))

    def list_decided_dependents(self, of: Collection[RunId] | None = None) -> dict[RunId, SessionId]:
        with self._database.read() as connection:
            self._database.prefer_index_scans(connection)
            candidates = _HAS_ENDED_PREDECESSOR if of is None else follows_any(connection, of)
            judged = _judge(connection, candidates)
            return {row.id: row.session_id for row, obstacle in judged if obstacle is None or obstacle.is_final}

    def settle_dependents(self, dependents: dict[RunId, SessionId]) -> SettledDependents:
        with self._transaction(dependents.values()) as transaction:
            connection = transaction.connection
            # A requeue or a rewind may have changed the runs before their sessions were locked.
            judged = [
                (row, obstacle)
                for row, obstacle in _judge(connection, in_values(connection, runs.c.id, dependents))
                if row.session_id in transaction.sessions
            ]
            free = [row for row, obstacle in judged if obstacle is None]
            _release(transaction, free)
            doomed = {row.id: obstacle for row, obstacle in judged if obstacle is not None and obstacle.is_final}
            targets = _mark_doomed(connection, doomed)
            cancelled = (
                cancel_locked_runs(transaction, targets, by="system", reason=StopReason.CANCEL) if targets else []
            )
        return SettledDependents({row.id: row.session_id for row in free}, cancelled)

    def read_predecessors(self, run_ids: Collection[str], workspace_id: WorkspaceId) -> dict[str, Run]:
        with self._database.lookup() as sql:
            found = [run_from_row(row) for row in sql.read_runs(list(run_ids)).values()]
        return {run.id: run for run in found if run.workspace_id == workspace_id}


def make_waiting(new: NewRun) -> NewRun:
    """Return the form in which a new dependent is stored."""
    options = cast(RunOptions, {**new.options, REQUIRE_AFTER: True})
    return replace(new, due_at=NEVER, start_timeout=new.start_timeout or timedelta(0), options=options)


def insert_dependencies(sql: Statements, inserted: Iterable[NewRun]) -> None:
    """Index the predecessors of new runs. Runs without any cost no statement."""
    if rows := [{"run": new.id, "earlier": each} for new in inserted for each in new.options.get("after", ())]:
        sql.execute_many(_INSERT_EDGE, rows)


def find_awaited(connection: Connection, run_ids: Collection[str]) -> dict[RunId, Obstacle]:
    """Return the predecessor that each of these waiting dependents waits for, or the last one if none is left."""
    judged = _judge(connection, in_values(connection, runs.c.id, run_ids))
    return {row.id: obstacle or _describe_last(connection, row.after) for row, obstacle in judged}


def _describe_last(connection: Connection, after: Sequence[RunId]) -> Obstacle:
    return Obstacle(after[-1], _read_statuses(connection, after[-1:]).get(after[-1]))


def _judge(connection: Connection, where: ColumnElement[bool]) -> Iterator[tuple[Any, Obstacle | None]]:
    """Yield the matching waiting dependents with their obstacles, oldest first. A damaged row is left out."""
    rows = [row for row in connection.execute(_WAITING.where(where)) if row.after and isinstance(row.after, list)]
    statuses = _read_statuses(connection, {each for row in rows for each in row.after}) if rows else {}
    for row in sorted(rows, key=lambda row: row.id):
        yield row, find_obstacle(row.after, row.after_failure, statuses)


def _read_statuses(connection: Connection, run_ids: Collection[str]) -> dict[str, RunStatus]:
    query = select(runs.c.id, runs.c.status, runs.c.voided).where(in_values(connection, runs.c.id, run_ids))
    return {row.id: count_as(RunStatus(row.status), is_voided=row.voided) for row in connection.execute(query)}


def _release(transaction: Transaction, rows: Sequence[Any]) -> None:
    """Make dependents eligible, start their start timeouts, and record whose results their sessions get."""
    if not rows:
        return
    connection = transaction.connection
    run_ids = [row.id for row in rows]
    transitions.move_to_end(transaction, rows, due_at=None, start_by=None, dispatched_epoch="")
    for row in rows:
        if start_timeout_us := (row.start_by - NEVER) // MICROSECOND:
            connection.execute(update(runs).filter_by(id=row.id).values(start_by=now_plus_us(start_timeout_us)))
    pairs = select(runs.c.session_id, _predecessor.c.session_id).where(
        in_values(connection, runs.c.id, run_ids),
        _edge.run_id == runs.c.id,
        _predecessor.c.id == _edge.predecessor_id,
        _predecessor.c.session_id != runs.c.session_id,
    )
    record = transaction.upsert(shared_results).from_select(list(shared_results.c), pairs.distinct())
    connection.execute(record.on_conflict_do_nothing())


def _mark_doomed(connection: Connection, obstacles: Mapping[RunId, Obstacle]) -> list[Run]:
    """Give dependents the error for their cancellation, and return them."""
    for run_id, obstacle in obstacles.items():
        error = obstacle.error
        connection.execute(update(runs).filter_by(id=run_id).values(error_code=error.code, error_message=error.message))
    return load_runs(connection, in_values(connection, runs.c.id, obstacles)) if obstacles else []

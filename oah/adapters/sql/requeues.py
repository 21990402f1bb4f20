"""Requeue finished runs manually: singly, in batches or through a maintenance job.

A job first records the matching runs as its items, so a run that fails again meanwhile is not requeued twice. It then
processes the items in order, one chunk per transaction.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from sqlalchemy import Connection, Select, and_, bindparam, func, insert, or_, select, update

from oah.adapters.sql.aggregate import Repository, Transaction
from oah.adapters.sql.governance_tables import job_items, jobs
from oah.adapters.sql.jobs import record_job_progress
from oah.adapters.sql.put_back import (
    RequeueOrigin,
    check_requeue,
    get_session_states,
    requeue_locked_run,
    requeue_locked_runs,
)
from oah.adapters.sql.rows import run_from_row
from oah.adapters.sql.runs import EXCERPT_COLUMNS
from oah.adapters.sql.tables import runs, sessions
from oah.adapters.sql.text import require_storable
from oah.core.model.ids import RunId, WorkspaceId
from oah.core.model.run import Run
from oah.core.model.session import SessionState
from oah.errors import NotFound
from oah.ports.jobs import JobFence
from oah.ports.requeue import RequeueCount, RequeueFilter, RequeueOutcome, RequeueResult
from oah.ports.store import AcceptedRun

ENDED = ("completed", "failed", "cancelled", "timed_out")


class RequeueRepository(Repository):
    """Repository for manual requeues."""

    def requeue(
        self, run_id: RunId, workspace_id: WorkspaceId | None, *, by: str, reason: str | None = None
    ) -> AcceptedRun:
        """Requeue a finished run.

        Raises:
            NotFound: If the run does not exist.
            Conflict: If the run has not finished or its session is not open.
        """
        require_storable(by=by, reason=reason)
        with self._database.read() as connection:
            found = _load_runs(connection, [run_id], workspace_id).get(run_id)
        if found is None:
            raise NotFound(f"no run {run_id}")
        with self._transaction([found.session_id]) as transaction:
            run = _load_runs(transaction.connection, [run_id], workspace_id).get(run_id)
            if run is None:
                raise NotFound(f"no run {run_id}")
            return requeue_locked_run(transaction, run, by=by, reason=reason)

    def requeue_runs(
        self,
        run_ids: Sequence[RunId],
        workspace_id: WorkspaceId | None,
        *,
        by: str,
        reason: str | None = None,
        dry_run: bool = False,
    ) -> list[RequeueResult]:
        """Requeue runs in one transaction and return an outcome for each."""
        require_storable(by=by, reason=reason)
        unique_ids = list(dict.fromkeys(run_ids))
        with self._database.read() as connection:
            found = _load_runs(connection, unique_ids, workspace_id)
            if dry_run:
                session_query = select(sessions.c.id, sessions.c.state)
                rows = connection.execute(
                    session_query.where(sessions.c.id.in_([run.session_id for run in found.values()]))
                )
                states = {row.id: SessionState(row.state) for row in rows}
                return [check_requeue(run_id, found.get(run_id), states) for run_id in unique_ids]
        with self._transaction(run.session_id for run in found.values()) as transaction:
            results = _requeue_eligible(transaction, unique_ids, workspace_id, RequeueOrigin(by, reason))
        return [results[run_id] for run_id in unique_ids]

    def count_requeue(self, where: RequeueFilter, *, sample: int = 20) -> RequeueCount:
        """Count the matching runs and return a sample in requeue order."""
        with self._database.read() as connection:
            total = connection.execute(_apply_filter(select(func.count()), where)).scalar_one()
            first = (
                _apply_filter(select(*EXCERPT_COLUMNS), where)
                .order_by(runs.c.session_id, runs.c.position)
                .limit(sample)
            )
            return RequeueCount(int(total), [run_from_row(row) for row in connection.execute(first)])

    def stage_requeue_by_filter(self, fence: JobFence, where: RequeueFilter, *, last: str, limit: int = 5_000) -> None:
        """Add the next page of matching runs to the job's items, paginating by session and position."""
        with self._database.write() as connection:
            job = connection.execute(select(jobs).where(jobs.c.id == fence.job_id)).one()
            statement = _apply_filter(select(runs.c.id, runs.c.session_id, runs.c.position), where).where(
                runs.c.ended_at <= job.created_at
            )
            if job.cursor:
                position, session_id = job.cursor.split(" ", 1)
                behind = and_(runs.c.session_id == session_id, runs.c.position > int(position))
                statement = statement.where(or_(runs.c.session_id > session_id, behind))
            rows = connection.execute(statement.order_by(runs.c.session_id, runs.c.position).limit(limit)).all()
            cursor = last if len(rows) < limit else f"{rows[-1].position} {rows[-1].session_id}"
            record_job_progress(connection, fence, cursor=cursor, total=len(rows))
            _write_items(connection, fence.job_id, job.total, [row.id for row in rows])

    def stage_requeue_by_ids(
        self, fence: JobFence, run_ids: Sequence[RunId], workspace_id: WorkspaceId | None, *, last: str
    ) -> None:
        """Add the given runs to the job's items in one transaction."""
        unique_ids = dict.fromkeys(run_ids)
        with self._database.write() as connection:
            statement = select(runs.c.id).where(runs.c.id.in_(list(unique_ids)))
            if workspace_id is not None:
                statement = statement.where(runs.c.workspace_id == workspace_id)
            known = connection.execute(statement.order_by(runs.c.session_id, runs.c.position)).scalars().all()
            unknown = unique_ids.keys() - set(known)
            record_job_progress(connection, fence, cursor=last, total=len(unique_ids))
            _write_items(connection, fence.job_id, 0, [*known, *sorted(unknown)])

    def requeue_items(
        self, fence: JobFence, workspace_id: WorkspaceId | None, *, by: str, reason: str | None, limit: int = 100
    ) -> list[AcceptedRun] | None:
        """Requeue the job's next chunk of items, or return None if none are left."""
        waiting = (
            select(job_items.c.number, job_items.c.subject)
            .where(job_items.c.job_id == fence.job_id, job_items.c.number > _select_processed_count(fence))
            .order_by(job_items.c.number)
            .limit(limit)
        )
        with self._database.read() as connection:
            items = connection.execute(waiting).all()
            found = _load_runs(connection, [row.subject for row in items], workspace_id)
        if not items:
            return None
        with self._transaction(run.session_id for run in found.values()) as transaction:
            subjects = [RunId(row.subject) for row in items]
            results = _requeue_eligible(transaction, subjects, workspace_id, RequeueOrigin(by, reason, fence.job_id))
            ordered_results = [results[run_id] for run_id in subjects]
            accepted = [each.accepted for each in ordered_results if each.accepted is not None]
            transaction.connection.execute(
                update(job_items)
                .where(job_items.c.job_id == fence.job_id, job_items.c.number == bindparam("item"))
                .values(outcome=bindparam("became")),
                [
                    {"item": row.number, "became": each.outcome.value}
                    for row, each in zip(items, ordered_results, strict=True)
                ],
            )
            # Check the fence last. If the job was taken over, this raises and rolls back the chunk.
            record_job_progress(transaction.connection, fence, done=len(accepted), failed=len(items) - len(accepted))
        return accepted

    def count_job_outcomes(self, job_id: str) -> Mapping[str, int]:
        """Count a job's items by outcome."""
        statement = select(job_items.c.outcome, func.count()).where(job_items.c.job_id == job_id)
        with self._database.read() as connection:
            return {row[0]: int(row[1]) for row in connection.execute(statement.group_by(job_items.c.outcome))}


def _select_processed_count(fence: JobFence) -> Any:
    """Build a subquery for the last processed item number.

    Items are processed in order, so it equals done plus failed.
    """
    return select(jobs.c.done + jobs.c.failed).where(jobs.c.id == fence.job_id).scalar_subquery()


def _write_items(connection: Connection, job_id: str, before: int, subjects: Sequence[str]) -> None:
    rows = [
        {"job_id": job_id, "number": number, "subject": subject, "outcome": RequeueOutcome.WAITING.value}
        for number, subject in enumerate(subjects, start=before + 1)
    ]
    if rows:
        connection.execute(insert(job_items), rows)


def _apply_filter(statement: Select[Any], where: RequeueFilter) -> Select[Any]:
    statement = statement.select_from(runs).where(
        runs.c.status.in_([status.value for status in where.status if status.terminal])
    )
    for column, value in (
        (runs.c.workspace_id, where.workspace_id),
        (runs.c.session_id, where.session_id),
        (runs.c.error_code, where.error_code),
        (runs.c.recovery_state, where.recovery_state),
    ):
        if value is not None:
            statement = statement.where(column == value)
    if where.created_after is not None:
        statement = statement.where(runs.c.created_at > where.created_after)
    if where.since is not None:
        statement = statement.where(runs.c.ended_at >= where.since)
    if where.until is not None:
        statement = statement.where(runs.c.ended_at <= where.until)
    if where.agent is not None:
        session_query = select(sessions.c.id).where(sessions.c.id == runs.c.session_id, sessions.c.agent == where.agent)
        statement = statement.where(session_query.exists())
    return statement


def _load_runs(connection: Connection, run_ids: Sequence[str], workspace_id: WorkspaceId | None) -> dict[RunId, Run]:
    """Load the given runs of the workspace, with truncated input and no result."""
    statement = select(*EXCERPT_COLUMNS).where(runs.c.id.in_(run_ids))
    if workspace_id is not None:
        statement = statement.where(runs.c.workspace_id == workspace_id)
    return {run.id: run for run in map(run_from_row, connection.execute(statement))} if run_ids else {}


def _requeue_eligible(
    transaction: Transaction, run_ids: Sequence[RunId], workspace_id: WorkspaceId | None, wish: RequeueOrigin
) -> dict[RunId, RequeueResult]:
    """Check each run under its session's lock and requeue the eligible ones, preserving their order per session."""
    found = _load_runs(transaction.connection, run_ids, workspace_id)
    states = get_session_states(transaction)
    results = {run_id: check_requeue(run_id, found.get(run_id), states) for run_id in run_ids}
    eligible = [found[run_id] for run_id, each in results.items() if each.outcome is RequeueOutcome.REQUEUED]
    eligible.sort(key=lambda run: (run.session_id, run.position))
    for accepted in requeue_locked_runs(transaction, eligible, wish):
        results[accepted.run.id] = RequeueResult(accepted.run.id, RequeueOutcome.REQUEUED, accepted)
    return results

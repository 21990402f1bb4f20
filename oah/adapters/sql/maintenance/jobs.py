"""Store maintenance jobs.

A job is claimed by compare-and-set, and its holder records progress in the same transaction as the work.
"""

import json
from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import Connection, case, func, insert, or_, select, update

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.columns import MICROSECOND, age_us, now, now_plus_us
from oah.adapters.sql.db.decoding import decode_or, row_decoder
from oah.adapters.sql.db.pagination import fetch_page
from oah.adapters.sql.db.rows import decode_description
from oah.adapters.sql.db.text import encode_json, require_storable, sanitize_optional_text
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.schema.maintenance import job_items
from oah.adapters.sql.schema.maintenance import jobs as table
from oah.core.model.ids import WorkspaceId
from oah.errors import LeaseError, NotFound
from oah.ports.store.maintenance.jobs import Job, JobFence, JobItem, JobState, JobStats
from oah.ports.store.protocol import Page

OPEN = (JobState.QUEUED.value, JobState.RUNNING.value)
MAX_ERROR_CHARS = 2_000
MAX_COMMIT_LAG = timedelta(seconds=3)
"""Assumed maximum commit delay. Finished jobs are counted only after it has passed."""


def record_job_progress(
    connection: Connection,
    fence: JobFence,
    *,
    done: int = 0,
    failed: int = 0,
    total: int = 0,
    cursor: str | None = None,
    items: Iterable[JobItem] = (),
) -> None:
    """Add to a job's counts and record its progress in the transaction of the processed chunk.

    This locks the job's row, so calling it first prevents a takeover while the chunk is written.

    Raises:
        LeaseError: With code `job_lost`, if the caller no longer holds the job. The chunk must be rolled back.
    """
    changed: dict[str, Any] = {
        "done": table.c.done + done,
        "failed": table.c.failed + failed,
        "total": table.c.total + total,
        "seen_at": now(),
    }
    if cursor is not None:
        changed["cursor"] = cursor
    held = connection.execute(
        update(table)
        .where(table.c.id == fence.job_id, table.c.holder == fence.holder, table.c.state == JobState.RUNNING.value)
        .values(**changed)
    )
    if not held.rowcount:
        raise LeaseError(f"job {fence.job_id} is owned by another process", code="job_lost")
    rows = [
        {"job_id": fence.job_id, "number": item.number, "subject": item.subject, "outcome": item.outcome}
        | {"detail": sanitize_optional_text(item.detail)}
        for item in items
    ]
    if rows:
        connection.execute(insert(job_items), rows)


class JobRepository(Repository):
    """Repository for maintenance jobs. Implements `JobStore`, which documents the methods."""

    def create_job(
        self,
        job_id: str,
        kind: str,
        *,
        workspace_id: WorkspaceId | None,
        arguments: Mapping[str, Any],
        total: int,
        by: str,
    ) -> Job:
        """Create a queued job. Raises `InvalidRequest` if the arguments cannot be stored."""
        require_storable(by=by)
        row = {"id": job_id, "kind": kind, "workspace_id": workspace_id, "total": total, "created_by": by}
        with self._database.write() as connection:
            stored_arguments = json.loads(encode_json("arguments", arguments))
            connection.execute(insert(table).values(**row, arguments=stored_arguments, created_at=now()))
            return _get_job(connection, job_id, None)

    def get_job(self, job_id: str, workspace_id: WorkspaceId | None) -> Job:
        with self._database.read() as connection:
            return _get_job(connection, job_id, workspace_id)

    def list_jobs(
        self,
        workspace_id: WorkspaceId | None,
        *,
        state: JobState | None = None,
        kind: str | None = None,
        cursor: str | None = None,
        limit: int = 100,
    ) -> Page[Job]:
        """List jobs, newest first."""
        statement = select(table)
        for column, value in ((table.c.workspace_id, workspace_id), (table.c.state, state), (table.c.kind, kind)):
            if value is not None:
                statement = statement.where(column == value)
        with self._database.read() as connection:
            return fetch_page(
                connection,
                statement,
                table,
                _job_from_row,
                lambda job: (job.created_at, job.id),
                cursor=cursor,
                limit=limit,
            )

    def list_job_items(self, job_id: str, *, after: int = 0, limit: int = 1_000) -> list[JobItem]:
        """Return a job's items in order."""
        statement = (
            select(job_items.c.number, job_items.c.subject, job_items.c.outcome, job_items.c.detail)
            .where(job_items.c.job_id == job_id, job_items.c.number > after)
            .order_by(job_items.c.number)
            .limit(limit)
        )
        with self._database.read() as connection:
            return [JobItem(*row) for row in connection.execute(statement)]

    def claim_job(self, job_id: str, holder: str, *, stale_for: timedelta) -> Job | None:
        stale = age_us(table.c.seen_at) > stale_for // MICROSECOND
        is_new_attempt = or_(table.c.state == JobState.QUEUED.value, table.c.holder.is_not(None))
        statement = (
            update(table)
            .where(table.c.id == job_id, table.c.state.in_(OPEN))
            .where(or_(table.c.holder.is_(None), table.c.seen_at.is_(None), stale))
            .values(
                state=JobState.RUNNING.value,
                holder=holder,
                seen_at=now(),
                started_at=func.coalesce(table.c.started_at, now()),
                attempt=table.c.attempt + case((is_new_attempt, 1), else_=0),
            )
        )
        with self._database.write() as connection:
            if not connection.execute(statement).rowcount:
                return None
            return _get_job(connection, job_id, None)

    def release_job(self, fence: JobFence) -> None:
        # `seen_at` is refreshed, so the leader re-enqueues the job only after a delay.
        with self._database.write() as connection:
            connection.execute(_build_fenced_update(fence).values(holder=None, seen_at=now()))

    def finish_job(
        self, fence: JobFence, state: JobState, *, result: Mapping[str, Any] | None = None, error: str | None = None
    ) -> bool:
        """Record a job's final state, or return False if the fence no longer matches."""
        text = sanitize_optional_text(error)
        values = {"state": state.value, "result": result, "error": text and text[:MAX_ERROR_CHARS]}
        with self._database.write() as connection:
            return bool(
                connection.execute(
                    _build_fenced_update(fence).values(**values, holder=None, seen_at=now(), ended_at=now())
                ).rowcount
            )

    def cancel_job(self, job_id: str, workspace_id: WorkspaceId | None, *, by: str) -> Job:
        require_storable(by=by)
        with self._database.write() as connection:
            if (job := _get_job(connection, job_id, workspace_id)).state.is_terminal or job.cancel_requested_at:
                return job
            unheld = table.c.holder.is_(None)
            connection.execute(
                update(table)
                .where(table.c.id == job_id, table.c.state.in_(OPEN), unheld)
                .values(state=JobState.CANCELLED.value, cancel_requested_at=now(), ended_at=now())
            )
            connection.execute(
                update(table)
                .where(table.c.id == job_id, table.c.state.in_(OPEN), table.c.cancel_requested_at.is_(None))
                .values(cancel_requested_at=now())
            )
            ended = _get_job(connection, job_id, workspace_id)
            if ended.cancel_requested_at is not None:
                audit_data = {"kind": ended.kind, "workspace_id": ended.workspace_id}
                write_audit_entries(connection, [build_audit_entry(by, "job.cancelled", job_id, audit_data)])
            return ended

    def job_stats(self, *, since: datetime | None) -> JobStats:
        # The interval ends `MAX_COMMIT_LAG` before now, to allow for commits in flight.
        open_query = select(table.c.state, func.count()).where(table.c.state.in_(OPEN)).group_by(table.c.state)
        ended: dict[tuple[str, JobState], int] = {}
        with self._database.read() as connection:
            until = connection.execute(select(now_plus_us(-(MAX_COMMIT_LAG // MICROSECOND)))).scalar_one()
            found = {row[0]: int(row[1]) for row in connection.execute(open_query)}
            if since is not None:
                finished_query = (
                    select(table.c.kind, table.c.state, func.count())
                    .where(table.c.ended_at > since, table.c.ended_at <= until)
                    .group_by(table.c.kind, table.c.state)
                )
                ended = {
                    (kind, known): int(count)
                    for kind, state, count in connection.execute(finished_query)
                    if (known := decode_or(JobState, state, None))
                }
        queued, running = (found.get(state, 0) for state in OPEN)
        return JobStats(queued=queued, running=running, ended=ended, until=until)

    def list_stale_jobs(self, *, stale_for: timedelta, limit: int) -> list[str]:
        last = func.coalesce(table.c.seen_at, table.c.created_at)
        statement = (
            select(table.c.id)
            .where(table.c.state.in_(OPEN), age_us(last) > stale_for // MICROSECOND)
            .order_by(table.c.created_at)
            .limit(limit)
        )
        with self._database.read() as connection:
            return list(connection.execute(statement).scalars())


def _build_fenced_update(fence: JobFence) -> Any:
    return update(table).where(
        table.c.id == fence.job_id, table.c.holder == fence.holder, table.c.state == JobState.RUNNING.value
    )


def _get_job(connection: Connection, job_id: str, workspace_id: WorkspaceId | None) -> Job:
    row = connection.execute(select(table).where(table.c.id == job_id)).first()
    if row is None or (workspace_id is not None and row.workspace_id != workspace_id):
        raise NotFound(f"job {job_id} not found")
    return _job_from_row(row)


@row_decoder
def _job_from_row(row: Any) -> Job:
    values = {**row._mapping, "result": None if row.result is None else decode_description(row.result)}
    return Job(**{**values, "state": JobState(row.state), "arguments": dict(row.arguments or {})})

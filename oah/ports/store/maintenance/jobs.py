"""Interfaces for background work: maintenance jobs and webhook deliveries.

The SQL row is the source of truth for a job's arguments, progress and holder. The queue carries only a task name and a
row ID. It may lose entries, which the leader enqueues again.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any, Protocol

from oah.core.model.ids import WorkspaceId
from oah.ports.store.types import Page


class JobQueue(Protocol):
    """Queue of background tasks."""

    def enqueue(self, task: str, subject: str, *, delay: timedelta | None = None) -> None:
        """Enqueue `task` for the row `subject`. Duplicates of a waiting entry are merged.

        Raises Unavailable, in which case the leader enqueues the task later.
        """
        ...


class NullJobQueue:
    """Queue that discards tasks. The leader finds their rows a few seconds later."""

    def enqueue(self, task: str, subject: str, *, delay: timedelta | None = None) -> None:
        """Discard the task."""


type TaskHandler = Callable[[str], timedelta | None]
"""Idempotent handler that reads, locks and processes one row.

It returns the delay before its next call, or None when the row is done. If it raises, it is retried later.
"""

type TaskHandlers = Mapping[str, TaskHandler]


class JobState(StrEnum):
    """Lifecycle state of a job."""

    QUEUED = "queued"
    RUNNING = "running"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"

    @property
    def is_terminal(self) -> bool:
        """Whether the job has ended."""
        return self not in (JobState.QUEUED, JobState.RUNNING)


@dataclass(frozen=True, slots=True, kw_only=True)
class Job:
    """A row of `jobs`. `cursor` is the job's own progress marker, and `attempt` counts claims."""

    id: str
    workspace_id: WorkspaceId | None
    kind: str
    state: JobState
    created_by: str
    created_at: datetime
    arguments: Mapping[str, Any] = field(default_factory=dict)
    total: int = 0
    done: int = 0
    failed: int = 0
    cursor: str | None = None
    result: Mapping[str, Any] | None = None
    error: str | None = None
    attempt: int = 0
    holder: str | None = None
    seen_at: datetime | None = None
    started_at: datetime | None = None
    ended_at: datetime | None = None
    cancel_requested_at: datetime | None = None


@dataclass(frozen=True, slots=True)
class JobFence:
    """Identifies a job's holder. Each chunk's transaction checks it and rolls back on a mismatch."""

    job_id: str
    holder: str


@dataclass(frozen=True, slots=True)
class JobItem:
    """The outcome for one item of a job."""

    number: int
    subject: str
    outcome: str
    detail: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class JobStats:
    """Counts of open jobs, and of jobs that ended in an interval. The next interval starts at `until`."""

    queued: int
    running: int
    ended: Mapping[tuple[str, JobState], int]
    """Counts by kind and final state."""
    until: datetime


class JobStore(Protocol):
    """Access to the `jobs` and `job_items` tables."""

    def create_job(
        self,
        job_id: str,
        kind: str,
        *,
        workspace_id: WorkspaceId | None,
        arguments: Mapping[str, Any],
        total: int,
        by: str,
    ) -> Job: ...
    def get_job(self, job_id: str, workspace_id: WorkspaceId | None) -> Job:
        """Return a job. Raises NotFound if it is missing or in another workspace."""
        ...

    def list_jobs(
        self,
        workspace_id: WorkspaceId | None,
        *,
        state: JobState | None = None,
        kind: str | None = None,
        cursor: str | None = None,
        limit: int = 100,
    ) -> Page[Job]: ...
    def list_job_items(self, job_id: str, *, after: int = 0, limit: int = 1_000) -> list[JobItem]: ...
    def claim_job(self, job_id: str, holder: str, *, stale_for: timedelta) -> Job | None:
        """Claim a job that has no holder, or whose holder has been inactive for `stale_for`.

        Returns None if the job has ended or is still held.
        """
        ...

    def release_job(self, fence: JobFence) -> None:
        """Release the job so that the next holder resumes at its cursor."""
        ...

    def finish_job(
        self, fence: JobFence, state: JobState, *, result: Mapping[str, Any] | None = None, error: str | None = None
    ) -> bool: ...
    def cancel_job(self, job_id: str, workspace_id: WorkspaceId | None, *, by: str) -> Job:
        """Cancel a queued job immediately, or a running job after its current chunk. Ended jobs are unchanged."""
        ...

    def job_stats(self, *, since: datetime | None) -> JobStats:
        """Count open jobs and those that ended after `since`. If `since` is None, ended jobs are not counted."""
        ...

    def list_stale_jobs(self, *, stale_for: timedelta, limit: int) -> Sequence[str]:
        """List the IDs of open jobs that have had no active holder for `stale_for`, oldest first."""
        ...

"""Create maintenance jobs, run them in chunks, and re-enqueue those that the queue has lost.

Each job kind has a handler that processes one chunk and saves its progress in the same transaction. If the process
dies, another resumes after the last committed chunk.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

from oah.core.model.ids import WorkspaceId
from oah.errors import LeaseError, OahError, Unavailable
from oah.ports.clock import Clock, Ids
from oah.ports.store.maintenance.jobs import Job, JobFence, JobQueue, JobState, JobStore
from oah.ports.store.store import Store
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)

TASK = "job"
"""Task name for maintenance jobs, handled by `RunJob`."""
TIME_SLICE = timedelta(seconds=5)
"""Time spent on one job before yielding to other tasks."""
NO_DELAY = timedelta(0)

type ChunkHandler = Callable[[Job, JobFence], bool]
"""Process one chunk, save progress in the same transaction, and return True when the job is finished.

A call should take seconds at most. It raises `LeaseError` (`job_lost`) if the fence rejects the write. See
`oah/adapters/sql/maintenance/jobs.py`.
"""

type ChunkHandlers = Mapping[str, ChunkHandler]
"""Chunk handlers by job kind."""


def ask(
    store: Store,
    queue: JobQueue,
    ids: Ids,
    kind: str,
    *,
    workspace_id: WorkspaceId | None,
    arguments: Mapping[str, Any],
    by: str,
    total: int = 0,
) -> Job:
    """Commit a new job and enqueue it on a best-effort basis.

    Raises:
        InvalidRequest: If the job is invalid.
        Unavailable: If SQL cannot be reached.
    """
    job = store.jobs.create_job(
        ids.new("job"), kind, workspace_id=workspace_id, arguments=arguments, total=total, by=by
    )
    try:
        queue.enqueue(TASK, job.id)
    except Unavailable as error:
        log.warning("cannot enqueue job %s; the leader will retry: %s", job.id, error)
    return job


@dataclass(frozen=True, slots=True)
class RunJob:
    """Runs maintenance jobs. `holder` identifies this process; a job inactive for `stale_for` can be taken over."""

    store: JobStore
    handlers: ChunkHandlers
    clock: Clock
    ids: Ids
    holder: str
    stale_for: timedelta
    should_continue: Callable[[], bool] = field(default=lambda: True)

    def __call__(self, job_id: str) -> timedelta | None:
        """Process chunks until the job ends, its time slice ends or the process stops. Raises `Unavailable`."""
        fence = JobFence(job_id, f"{self.holder}/{self.ids.nonce()[:8]}")
        job = self.store.claim_job(job_id, fence.holder, stale_for=self.stale_for)
        if job is None:
            return None
        handler = self.handlers.get(job.kind)
        if handler is None:
            self.store.finish_job(
                fence, JobState.FAILED, error=f"this release does not support jobs of kind {job.kind}"
            )
            return None
        try:
            return self._perform(job, fence, handler)
        except OahError as error:
            self._handle_error(error, fence)
        except Exception as error:
            log.exception("job %s failed", job_id)
            self.store.finish_job(fence, JobState.FAILED, error=f"{type(error).__name__}: {error}")
        return None

    def _perform(self, job: Job, fence: JobFence, work: ChunkHandler) -> timedelta | None:
        until = self.clock.monotonic() + TIME_SLICE.total_seconds()
        while job.holder == fence.holder:
            if job.cancel_requested_at is not None:
                self.store.finish_job(fence, JobState.CANCELLED)
                return None
            if work(job, fence):
                self.store.finish_job(fence, JobState.COMPLETED)
                return None
            job = self.store.get_job(job.id, None)
            if not self.should_continue() or self.clock.monotonic() >= until:
                self.store.release_job(fence)
                return NO_DELAY
        return None

    def _handle_error(self, error: OahError, fence: JobFence) -> None:
        if isinstance(error, LeaseError) and error.code == "job_lost":
            log.warning("job %s was taken over", fence.job_id)
        elif error.retryable:
            self.store.release_job(fence)
            raise error
        else:
            log.error("job %s failed: %s", fence.job_id, error)
            self.store.finish_job(fence, JobState.FAILED, error=f"{error.code}: {error.message}")


@dataclass(slots=True)
class JobMetrics:
    """Leader task that exports job counts and the outcomes of jobs that ended during its term."""

    store: JobStore
    telemetry: Telemetry
    _since: datetime | None = None

    def __call__(self) -> None:
        """Update the job metrics. Raises `Unavailable`."""
        stats = self.store.job_stats(since=self._since)
        self._since = stats.until
        self.telemetry.gauge("oah_jobs_queued", stats.queued)
        self.telemetry.gauge("oah_jobs_running", stats.running)
        for (kind, state), count in stats.ended.items():
            self.telemetry.count("oah_jobs_total", count, kind=kind, outcome=str(state))

    def clear(self) -> None:
        """Remove the gauges after losing leadership."""
        self._since = None
        self.telemetry.remove_gauge("oah_jobs_queued")
        self.telemetry.remove_gauge("oah_jobs_running")


type StalledQuery = Callable[[], Sequence[str]]
"""Return the IDs of unfinished rows with no recent activity."""


@dataclass(frozen=True, slots=True)
class ReenqueueStalled:
    """Leader task that re-enqueues stalled rows. `lost` maps task names to queries; duplicates are harmless."""

    queue: JobQueue
    lost: Mapping[str, StalledQuery]

    def __call__(self) -> int:
        """Enqueue all stalled rows and return the count. Raises `Unavailable`."""
        enqueued = 0
        for task, rows in self.lost.items():
            for subject in rows():
                self.queue.enqueue(task, subject)
                enqueued += 1
        return enqueued

"""Maintenance task queue backed by rq."""

import re
from datetime import UTC, datetime, timedelta
from typing import Any, ClassVar, override

from redis.exceptions import RedisError
from rq import Queue, Retry
from rq.exceptions import NoSuchJobError
from rq.job import Job, JobStatus
from rq.serializers import JSONSerializer

from oah.errors import Unavailable
from oah.ports.store.maintenance.jobs import TaskHandlers

QUEUE = "oah"
"""The default queue name, as shown by `rq info`."""
FUNCTION = "oah.adapters.rq.queue.perform"
TIMEOUT = timedelta(minutes=3)
"""Timeout for one handler call. It only catches hangs, because handlers normally yield much sooner."""
FAILURE_TTL = timedelta(days=1)
RETRY_SECONDS = (1, 5, 15)
"""Retry delays after an exception. The task then stays in rq's failed registry until the leader re-enqueues it."""


def perform(task: str, subject: str) -> None:
    """Raise RuntimeError. This placeholder is the function that rq displays; `TaskJob` runs the real handler."""
    raise RuntimeError(f"{task} {subject} can only be executed by `oah job run`")


class TaskJob(Job):
    """rq job that runs only registered handlers, ignoring the function name stored in Redis."""

    handlers: ClassVar[TaskHandlers] = {}
    follow_up: ClassVar[tuple[str, str, timedelta] | None] = None
    """The (task, subject, delay) to enqueue if the last handler asked to run again."""

    @override
    def _execute(self) -> Any:
        task, subject = (str(word) for word in self.args)
        TaskJob.follow_up = None
        pause = TaskJob.handlers[task](subject)
        if pause is not None:
            TaskJob.follow_up = (task, subject, pause)
        return None


class RqJobQueue:
    """`JobQueue` implementation on rq. `client` is a connection to the Redis server that holds the queue."""

    def __init__(self, client: Any, *, name: str = QUEUE, address: str = "the job queue's Redis") -> None:
        self.address = address
        self.queue = Queue(
            name,
            connection=client,
            default_timeout=round(TIMEOUT.total_seconds()),
            job_class=TaskJob,
            serializer=JSONSerializer,
        )

    def enqueue(self, task: str, subject: str, *, delay: timedelta | None = None) -> None:
        """Enqueue a task unless it is already queued or scheduled to run soon enough.

        A job in any other state is replaced, because its worker may have died. This is safe because a live worker holds
        the lock on the task's SQL row.
        """
        try:
            self._enqueue(task, subject, delay or timedelta(0))
        except (RedisError, OSError) as error:
            raise Unavailable(f"{self.address}: {error}", code="redis_unreachable") from error

    def has_tasks(self) -> bool:
        """Return whether a task is queued or scheduled, or False if Redis is unavailable."""
        try:
            return bool(self.queue.connection.exists(self.queue.key, self.queue.scheduled_job_registry.key))
        except RedisError, OSError:
            return False

    def _enqueue(self, task: str, subject: str, delay: timedelta) -> None:
        job_id = make_job_id(task, subject)
        try:
            existing = Job.fetch(job_id, connection=self.queue.connection, serializer=JSONSerializer)
        except NoSuchJobError:
            existing = None
        if existing is not None:
            if self._is_pending(existing, delay):
                return
            existing.delete()
        options = {
            "job_id": job_id,
            "description": f"{task} {subject}",
            "result_ttl": 0,
            "failure_ttl": round(FAILURE_TTL.total_seconds()),
            "retry": Retry(max=len(RETRY_SECONDS), interval=list(RETRY_SECONDS)),
        }
        if delay > timedelta(0):
            self.queue.enqueue_in(delay, FUNCTION, task, subject, **options)
        else:
            self.queue.enqueue(FUNCTION, task, subject, **options)

    def _is_pending(self, job: Job, delay: timedelta) -> bool:
        status = job.get_status(refresh=False)
        if status == JobStatus.QUEUED:
            return self.queue.get_job_position(job.id) is not None
        if status != JobStatus.SCHEDULED:
            return False
        try:
            due = self.queue.scheduled_job_registry.get_scheduled_time(job.id)
        except NoSuchJobError:
            return False
        return bool(due <= datetime.now(UTC) + max(delay, timedelta(seconds=max(RETRY_SECONDS))))


def make_job_id(task: str, subject: str) -> str:
    """Return a deterministic rq job ID for the task and subject."""
    return re.sub(r"[^A-Za-z0-9_-]", "-", f"{task}-{subject}")

"""Run maintenance tasks in a dedicated process, using an rq worker that does not fork per task.

rq normally forks its scheduler. Here the scheduler is a thread that polls once per second.
"""

import logging
import os
import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from redis.exceptions import RedisError
from rq import Queue, SimpleWorker
from rq.scheduler import RQScheduler
from rq.worker import WorkerStatus

from oah.adapters.rq.queue import RqJobQueue, TaskJob
from oah.errors import Unavailable
from oah.ports.store.maintenance.jobs import TaskHandlers

log = logging.getLogger(__name__)

WORKER_TTL_SECONDS = 60
"""rq's worker TTL. A dequeue blocks for 45 s, so a silently lost connection is detected shortly after that."""
SCHEDULER_POLL_SECONDS = 1.0
"""Interval between checks for due tasks."""

SIGNAL_REPEAT_SECONDS = 2.0
"""Delay before repeating a stop signal. rq ignores a repeat within one second and treats a later one as a forced stop.
"""


class TaskWorker(SimpleWorker):
    """rq worker that runs tasks sequentially in the main thread."""

    job_class = TaskJob
    log_result_lifespan = False
    max_connection_wait_time = 5.0

    def __init__(self, tasks: RqJobQueue, handlers: TaskHandlers, *, name: str) -> None:
        self._tasks = tasks
        TaskJob.handlers = handlers
        self.stop_signalled = threading.Event()
        """Set when a stop signal is received."""
        super().__init__(
            [tasks.queue],
            name=name,
            connection=tasks.queue.connection,
            job_class=TaskJob,
            serializer=tasks.queue.serializer,
            worker_ttl=WORKER_TTL_SECONDS,
            log_job_description=False,
        )

    @property
    def stopping(self) -> bool:
        """Whether a stop was requested, in which case long tasks should yield."""
        return self.stop_signalled.is_set()

    def request_stop(self, signum: Any, frame: Any) -> None:
        """Handle the first stop signal. rq interrupts an idle wait, or stops after the current task."""
        self.stop_signalled.set()
        base: Any = super()
        base.request_stop(signum, frame)

    def subscribe(self) -> None:
        """Skip rq's command channel, which OAH does not use. Stopping its thread can take a minute."""

    def execute_job(self, job: Any, queue: Queue) -> None:
        """Run the job, then re-enqueue it if its handler asked to. rq cannot enqueue a job that is still running."""
        super().execute_job(job, queue)
        follow_up, TaskJob.follow_up = TaskJob.follow_up, None
        if follow_up is not None:
            task, subject, pause = follow_up
            with suppress(Unavailable):  # the leader will re-enqueue it
                self._tasks.enqueue(task, subject, delay=pause)

    def heartbeat(self, timeout: int | None = None, pipeline: Any = None) -> None:
        """Send a heartbeat, registering the worker again if Redis was flushed."""
        if pipeline is None and self.birth_date is not None and not self.connection.hexists(self.key, "birth"):
            self.connection.delete(self.key)
            base: Any = self
            base.register_birth()
        super().heartbeat(timeout, pipeline)


class StopSignalRepeater(threading.Thread):
    """Repeat the stop signal if rq misses the first one.

    rq stops by raising an exception that the interrupted code may swallow. It can also mistake a just-finished task for
    a running one. In both cases it would block until the next task arrives.
    """

    def __init__(self, worker: TaskWorker) -> None:
        super().__init__(name="jobs-reminder", daemon=True)
        self._worker = worker
        self._stop_event = threading.Event()

    def run(self) -> None:
        """Wait for the first stop signal, then send SIGTERM periodically while the worker is not busy."""
        self._worker.stop_signalled.wait()
        while not self._stop_event.wait(SIGNAL_REPEAT_SECONDS):
            if self._worker.get_state() != WorkerStatus.BUSY:
                os.kill(os.getpid(), signal.SIGTERM)

    def stop(self) -> None:
        """End the thread after the worker has stopped."""
        self._stop_event.set()
        self._worker.stop_signalled.set()


LOCK_SECONDS = 5
"""TTL of the scheduler lock.

rq's own lock outlives a killed scheduler by a minute, during which no due task is queued. With this TTL, a stalled
scheduler can lose the lock and a task may be queued twice. The duplicate finds its SQL row already claimed.
"""


class _ShortLockScheduler(RQScheduler):
    """rq scheduler whose locks expire soon after it dies."""

    def acquire_locks(self, auto_start: bool = False) -> set[str]:  # noqa: FBT001, FBT002  # rq's signature
        """Acquire the locks and shorten their TTL."""
        base: Any = super()
        found: set[str] = base.acquire_locks(auto_start)
        self._shorten_lock_ttl()
        return found

    def heartbeat(self) -> None:
        """Renew the locks with the short TTL."""
        base: Any = super()
        base.heartbeat()
        self._shorten_lock_ttl()

    def _shorten_lock_ttl(self) -> None:
        for name in self.acquired_locks:
            self.connection.expire(self.get_locking_key(name), LOCK_SECONDS)


class Scheduler(threading.Thread):
    """Thread that enqueues due tasks while this process holds rq's scheduler lock."""

    def __init__(self, tasks: RqJobQueue) -> None:
        super().__init__(name="jobs-scheduler", daemon=True)
        queue = tasks.queue
        self._scheduler: Any = _ShortLockScheduler(
            [queue.name], connection=queue.connection, serializer=queue.serializer
        )
        self._stopping = threading.Event()

    def run(self) -> None:
        """Poll once per second, continuing after Redis errors."""
        registered = False
        while not self._stopping.wait(SCHEDULER_POLL_SECONDS):
            try:
                if not registered:
                    self._scheduler.register_birth()
                    registered = True
                self._enqueue_due()
            except RedisError as error:
                log.warning("cannot enqueue due tasks: %s", error)
                registered = False
        with suppress(RedisError):
            self._scheduler.stop()

    def stop(self) -> None:
        """Stop the thread and wait up to five seconds for it."""
        self._stopping.set()
        self.join(timeout=5)

    def _enqueue_due(self) -> None:
        if not self._scheduler.acquired_locks:
            self._scheduler.acquire_locks()
        self._scheduler.heartbeat()
        if self._scheduler.acquired_locks:
            self._scheduler.enqueue_scheduled_jobs()


def perform_tasks(tasks: RqJobQueue, make_handlers: Callable[[Callable[[], bool]], TaskHandlers], *, name: str) -> None:
    """Run tasks until SIGTERM or SIGINT, then let the current task reach its next checkpoint.

    Call this from the main thread. `make_handlers` receives a callback that handlers poll to check whether to continue.
    Raises Unavailable.
    """

    def should_continue() -> bool:
        return not worker.stopping

    try:
        worker = TaskWorker(tasks, make_handlers(should_continue), name=name)
        scheduler = Scheduler(tasks)
        repeater = StopSignalRepeater(worker)
        scheduler.start()
        repeater.start()
        try:
            worker.work(logging_level=None)
        finally:
            repeater.stop()
            scheduler.stop()
    except (RedisError, OSError) as error:
        raise Unavailable(f"{tasks.address}: {error}", code="redis_unreachable") from error

"""Maintenance jobs: which tasks there are, who performs them, and the process that does.

A new kind of job is a line of ``works``; a new task (a row kind of its own, with its own handler) is a line of
``handlers`` and, so that a loss of the queue loses nothing, one of ``lost``.
"""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING

from oah.adapters.embedded.open import open_server
from oah.adapters.inprocess.jobs import InlineJobQueue
from oah.adapters.pty.hardening import make_undumpable
from oah.adapters.redis.connect import open_client
from oah.adapters.system.clock import SystemClock
from oah.adapters.system.ids import SystemIds
from oah.bootstrap.kit import ProcessResources, open_resources
from oah.bootstrap.webhooks import build_webhook_handler
from oah.errors import OahError
from oah.ports.broker import BrokerOptions
from oah.ports.jobs import Job, JobQueue, NullJobQueue, TaskHandlers
from oah.ports.requeue import RequeueFilter
from oah.ports.store import Store
from oah.runtime.child import ChildProcess
from oah.runtime.collector import freeze_gc
from oah.runtime.component import Component
from oah.runtime.loop import Loop
from oah.services import redrive, requeue, webhooks
from oah.services.jobs import TASK, ChunkHandlers, ReenqueueStalled, RunJob, StalledQuery
from oah.settings import Settings

if TYPE_CHECKING:
    from oah.adapters.rq.queue import RqJobQueue

log = logging.getLogger(__name__)


def build_job_kinds(resources: ProcessResources) -> ChunkHandlers:
    """Kind of job → what does one chunk of it."""
    epoch = resources.store.recovery.current_epoch
    dead_letter_jobs = {
        action.value: redrive.build_job_handler(resources.store, resources.broker, action, epoch=epoch)
        for action in redrive.DeadLetterAction
    }
    return {requeue.KIND: requeue.RequeueJobHandler(resources.store, resources.broker, epoch), **dead_letter_jobs}


def build_task_handlers(resources: ProcessResources, *, going_on: Callable[[], bool]) -> TaskHandlers:
    """Task → who performs it for one row."""
    run_job = RunJob(
        resources.store.jobs,
        build_job_kinds(resources),
        resources.clock,
        resources.ids,
        resources.holder,
        job_stale_timeout(resources.settings),
        going_on,
    )
    return {TASK: run_job, webhooks.TASK: build_webhook_handler(resources, going_on=going_on)}


def build_pending_queries(resources: ProcessResources) -> Mapping[str, StalledQuery]:
    """Task → open rows that nobody has been seen to work on; the leader lets the queue hear of them again."""
    stale = job_stale_timeout(resources.settings)
    return {
        TASK: lambda: resources.store.jobs.list_stale_jobs(stale_for=stale, limit=REENQUEUE_LIMIT),
        webhooks.TASK: lambda: resources.store.deliveries.list_due_webhooks(limit=REENQUEUE_LIMIT),
    }


REENQUEUE_LIMIT = 1_000
"""Rows of a kind that the leader tells of in one pass."""


def job_stale_timeout(settings: Settings) -> timedelta:
    """How long a job's silent holder is believed. A chunk takes a second; a lease says how patient this place is."""
    return settings.lease / 2


def create_job_queue(resources: ProcessResources) -> JobQueue:
    """Where this process tells of tasks. One a process: the inline one is also who performs them."""
    settings = resources.settings
    if settings.jobs_inline:
        return InlineJobQueue(resources.clock)
    return _create_rq_queue(settings)


def build_job_reenqueuer(resources: ProcessResources, queue: JobQueue) -> ReenqueueStalled:
    """The leader's duty."""
    return ReenqueueStalled(queue, build_pending_queries(resources))


def build_job_runners(resources: ProcessResources, queue: JobQueue) -> Sequence[Component]:
    """Who performs tasks beside a controller or the leader's duties of an API: child processes, or a thread."""
    if isinstance(queue, InlineJobQueue):
        return [_build_inline_runner(resources, queue)]
    return [
        ChildProcess(
            f"jobs-{number}", _child_command, env=lambda: _child_environment(resources.settings), clock=resources.clock
        )
        for number in range(1, resources.settings.jobs.processes + 1)
    ]


def _build_inline_runner(resources: ProcessResources, queue: InlineJobQueue) -> Loop:
    def should_continue() -> bool:
        return not loop.stopping.is_set()

    tasks = build_task_handlers(resources, going_on=should_continue)
    loop = Loop(
        "jobs", lambda: queue.perform(tasks, should_continue), interval=timedelta(minutes=1), clock=resources.clock
    )
    queue.on_work = loop.wake
    return loop


def _child_command(lifeline: int) -> Sequence[str]:
    return (sys.executable, "-m", "oah.cli.child", str(lifeline), "job", "run")


def _child_environment(settings: Settings) -> Mapping[str, str]:
    """This process's, with the secrets that it has forgotten."""
    overrides = {
        "OAH_DATABASE_URL": settings.database,
        "OAH_REDIS_URL": settings.broker,
        "OAH_DATA_DIR": str(settings.data_dir),
    }
    if settings.jobs_redis_url is not None:
        overrides["OAH_JOBS_REDIS_URL"] = settings.jobs_redis_url.get_secret_value()
    return {**os.environ, **overrides}


def run_job_worker(settings: Settings) -> int:
    """``oah job run``: performs tasks until it is told to stop. Returns the exit code."""
    from oah.adapters.rq.worker import perform_tasks

    resources = open_resources(settings, process="jobs")
    if sys.platform == "linux":
        make_undumpable()
    freeze_gc()
    try:
        perform_tasks(
            _create_rq_queue(settings),
            lambda going_on: build_task_handlers(resources, going_on=going_on),
            name=resources.holder,
        )
    except OahError as error:
        log.critical("cannot perform jobs: %s", error, extra={"code": error.code, "hint": error.hint or ""})
        return 1
    finally:
        resources.close()
    return 0


def _create_rq_queue(settings: Settings) -> RqJobQueue:
    from oah.adapters.rq.queue import RqJobQueue

    section = settings.redis
    options = BrokerOptions(
        connect_timeout=timedelta(seconds=section.connect_timeout_seconds),
        answer_timeout=timedelta(seconds=section.answer_timeout_seconds),
        submit_timeout=timedelta(seconds=section.submit_timeout_seconds),
    )
    url = settings.jobs_url
    server = open_server(url, data_dir=settings.data_dir, binary=section.server)
    return RqJobQueue(open_client(url, options=options, server=server))


def run_requeue_directly(
    store: Store, where: RequeueFilter, *, by: str, reason: str | None, seen: Callable[[Job], None]
) -> Job:
    """A requeue job asked for and done by this process (``--direct``); ``seen`` is told how far it came. Should this
    process die, the leader has the job gone on with."""
    clock, ids = SystemClock(), SystemIds()
    job = requeue.create_requeue_job(store, NullJobQueue(), ids, workspace_id=None, where=where, by=by, reason=reason)

    def should_continue() -> bool:
        seen(store.jobs.get_job(job.id, None))
        return True

    work = requeue.RequeueJobHandler(store, None, lambda: None)
    run_job = RunJob(store.jobs, {requeue.KIND: work}, clock, ids, by, timedelta(seconds=30), should_continue)
    while run_job(job.id) is not None:
        pass
    return store.jobs.get_job(job.id, None)

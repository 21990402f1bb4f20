"""Test rq maintenance tasks against real servers."""

import signal
from collections.abc import Iterator
from datetime import timedelta

import pytest
from rq import Queue, Worker

from oah.adapters.redis.factory import open_client
from oah.adapters.rq.queue import QUEUE, RqJobQueue, make_job_id
from oah.adapters.rq.worker import LOCK_SECONDS, Scheduler, TaskWorker
from oah.errors import Unavailable
from oah.ports.broker.protocol import BrokerOptions
from oah.ports.store.maintenance.jobs import TaskHandlers
from tests.support.servers.servers_redis import RealServer
from tests.support.waiting import eventually


@pytest.fixture
def tasks(real_server: RealServer) -> RqJobQueue:
    return RqJobQueue(open_client(real_server.url, options=BrokerOptions()))


@pytest.fixture(autouse=True)
def signals() -> Iterator[None]:
    """Restore the signal handlers that rq's worker replaces."""
    kept = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGALRM)}
    yield
    for number, handler in kept.items():
        signal.signal(number, handler)


def perform(tasks: RqJobQueue, handlers: TaskHandlers) -> None:
    """Run all queued tasks."""
    TaskWorker(tasks, handlers, name="w").work(burst=True, logging_level=None)


def test_only_pending_tasks_are_deduplicated(tasks: RqJobQueue) -> None:
    seen: list[str] = []

    def handler(subject: str) -> None:
        seen.append(subject)

    for _ in range(3):
        tasks.enqueue("job", "job_1")
        tasks.enqueue("job", "job_2")
    plain = Queue(QUEUE, connection=tasks.queue.connection)
    assert plain.job_ids == ["job-job_1", "job-job_2"]
    perform(tasks, {"job": handler})
    tasks.enqueue("job", "job_1")
    perform(tasks, {"job": handler})
    assert seen == ["job_1", "job_2", "job_1"]
    assert tasks.queue.connection.keys("rq:job:*") == []


def test_worker_has_no_subscription_that_could_delay_its_stop(tasks: RqJobQueue) -> None:
    channels = []
    tasks.enqueue("job", "job_1")
    perform(tasks, {"job": lambda _: channels.append(tasks.queue.connection.pubsub_channels("rq:*"))})
    assert channels == [[]]


def test_failed_task_is_retried_and_can_be_reenqueued(tasks: RqJobQueue) -> None:
    def broken(subject: str) -> None:
        raise ValueError(subject)

    tasks.enqueue("job", "job_1")
    perform(tasks, {"job": broken})
    assert tasks.queue.scheduled_job_registry.get_job_ids() == ["job-job_1"]
    tasks.enqueue("job", "job_1")
    assert tasks.queue.job_ids == []
    for _ in range(3):
        tasks.queue.connection.zadd(tasks.queue.scheduled_job_registry.key, {"job-job_1": 1})
        due(tasks)
        perform(tasks, {"job": broken})
    assert tasks.queue.failed_job_registry.get_job_ids() == ["job-job_1"]
    seen: list[str] = []
    tasks.enqueue("job", "job_1")
    perform(tasks, {"job": lambda subject: seen.append(subject)})
    assert seen == ["job_1"] and tasks.queue.failed_job_registry.get_job_ids() == []


def due(tasks: RqJobQueue) -> None:
    scheduler = Scheduler(tasks)
    scheduler._enqueue_due()
    scheduler._scheduler.stop()


def test_handler_can_reschedule_task(tasks: RqJobQueue) -> None:
    pauses = [timedelta(0), timedelta(hours=1), None]
    seen: list[str] = []

    def handler(subject: str) -> timedelta | None:
        seen.append(subject)
        return pauses.pop(0)

    tasks.enqueue("hook", "d1")
    perform(tasks, {"hook": handler})
    assert seen == ["d1", "d1"]
    assert tasks.queue.scheduled_job_registry.get_job_ids() == [make_job_id("hook", "d1")]
    tasks.enqueue("hook", "d1", delay=timedelta(hours=2))
    assert tasks.queue.job_ids == []
    tasks.enqueue("hook", "d1")
    perform(tasks, {"hook": handler})
    assert len(seen) == 3 and tasks.queue.scheduled_job_registry.get_job_ids() == []


def test_a_delayed_task_comes_when_it_is_due(tasks: RqJobQueue) -> None:
    tasks.enqueue("hook", "d1", delay=timedelta(milliseconds=300))
    assert tasks.queue.job_ids == []
    scheduler = Scheduler(tasks)
    scheduler.start()
    try:
        eventually(lambda: tasks.queue.job_ids == ["hook-d1"], within=15)
    finally:
        scheduler.stop()


def test_dead_worker_task_can_be_reenqueued(tasks: RqJobQueue) -> None:
    tasks.enqueue("job", "job_1")
    worker = TaskWorker(tasks, {}, name="dead")
    worker.register_birth()
    job, _ = worker.dequeue_job_and_maintain_ttl(1)
    worker.prepare_job_execution(job)
    worker.prepare_execution(job)
    tasks.enqueue("job", "job_1")
    seen: list[str] = []
    perform(tasks, {"job": lambda subject: seen.append(subject)})
    assert seen == ["job_1"]


def test_worker_reregisters_after_flush(tasks: RqJobQueue) -> None:
    client = tasks.queue.connection
    worker = TaskWorker(tasks, {}, name="known")
    worker.register_birth()
    assert [each.name for each in Worker.all(connection=client)] == ["known"]
    client.flushall()
    assert Worker.all(connection=client) == []
    worker.heartbeat()
    assert [each.name for each in Worker.all(connection=client)] == ["known"]


def test_foreign_function_is_not_called(tasks: RqJobQueue, capfd) -> None:
    seen: list[str] = []
    tasks.queue.enqueue("os.system", "echo called", "job_1", job_id="x", result_ttl=0)
    perform(tasks, {"echo called": lambda subject: seen.append(subject)})
    assert seen == ["job_1"] and "called" not in capfd.readouterr().out


def test_unreachable_queue_raises_unavailable() -> None:
    gone = RqJobQueue(open_client("unix:///nowhere/at/all", options=BrokerOptions()))
    with pytest.raises(Unavailable):
        gone.enqueue("job", "job_1")


def test_the_lock_of_a_scheduler_that_was_killed_ends_soon(tasks: RqJobQueue) -> None:
    """By default, rq's lock outlives the scheduler by a minute."""
    killed = Scheduler(tasks)
    killed._enqueue_due()
    killed._enqueue_due()  # rq extends the lock on each heartbeat.
    key = killed._scheduler.get_locking_key(QUEUE)
    assert 0 < tasks.queue.connection.pttl(key) <= LOCK_SECONDS * 1_000
    other = Scheduler(tasks)
    other._enqueue_due()
    assert not other._scheduler.acquired_locks
    tasks.queue.connection.delete(key)
    killed._enqueue_due()
    assert tasks.queue.connection.pttl(key) <= LOCK_SECONDS * 1_000
    killed._scheduler.stop()
    other._enqueue_due()
    assert other._scheduler.acquired_locks

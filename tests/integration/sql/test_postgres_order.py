"""Test that contended rows are locked in a consistent order to avoid deadlocks."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import psycopg
import pytest

from oah.adapters.sql.store import open_store
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.messaging.message import MessageMode, Sender
from oah.core.model.runs.run import Outcome, RunError, RunStatus
from oah.core.policy.runs.children import ChildBounds
from oah.ports.store.messaging.mailboxes import AgentDeliveryOptions, NewMessage
from oah.ports.store.protocol import AcceptedRun, RecoveryAction, RecoveryWrite, RetryPlan, Settlement
from oah.ports.store.sessions.children import ParentAttempt
from tests.support import eventually
from tests.support.harnesses.store_driver import StoreDriver, fence_of

WAITS = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"
TAKE = "UPDATE workspace_counters SET queued = queued WHERE workspace_id = %s"
PLACES = ((SessionId("s1"), WorkspaceId("zz")), (SessionId("s2"), WorkspaceId("aa")))
"""Session order deliberately differs from workspace order."""


@pytest.fixture
def store_driver(postgres_url: str) -> Iterator[StoreDriver]:
    """Use PostgreSQL with one session in each of two workspaces."""
    store = open_store(postgres_url)
    made = StoreDriver(store, postgres_url)
    for session, workspace in PLACES:
        store.access.create_workspace(workspace, workspace, weight=1, max_active_runs=None, max_queued_runs=None)
        made.session(session, workspace=workspace)
    yield made
    store.close()


def submit(store_driver: StoreDriver, **more: object) -> None:
    for session, workspace in PLACES:
        store_driver.submit(session, f"of-{session}", workspace_id=workspace, **more)


def retry(store_driver: StoreDriver) -> Callable[[], Any]:
    submit(store_driver)
    failed = Outcome(RunStatus.FAILED, error=RunError("exit_nonzero", "exit status 3"))
    plan = RetryPlan(timedelta(minutes=1), max_retries=3)
    batch = [Settlement(fence_of(store_driver.start(session)), failed, retry=plan) for session, _ in PLACES]
    return lambda: store_driver.store.attempts.settle(batch)


def expire(store_driver: StoreDriver) -> Callable[[], Any]:
    submit(store_driver, deadline_at=datetime.now(UTC) - timedelta(minutes=1))
    return lambda: store_driver.store.timeouts.expire_queued(limit=10)


def recover(store_driver: StoreDriver) -> Callable[[], Any]:
    submit(store_driver)
    owners = [store_driver.owner(store_driver.start(session).session.id) for session, _ in PLACES]
    words = {"strategy": "requeue_running", "max_attempts": 3, "reason": "worker_lost", "by": "controller"}
    return lambda: store_driver.store.recovery.apply_recovery(
        [RecoveryWrite(o, RecoveryAction.REQUEUE, **words) for o in owners]
    )


def redrive(store_driver: StoreDriver) -> Callable[[], Any]:
    submit(store_driver)
    for session, _ in PLACES:
        store_driver.start(session)
        assert store_driver.recover(store_driver.owner(session), RecoveryAction.QUARANTINE).applied
    letters = [f"dl_of-{session}.1" for session, _ in PLACES]
    return lambda: store_driver.store.dead_letters.redrive_chunk(letters, None, by="me")


def send(store_driver: StoreDriver) -> Callable[[], Any]:
    submit(store_driver)
    for session, workspace in open_places("a"):
        store_driver.session(session, workspace=workspace)
    return lambda: store_driver.store.message_sends.send_messages(build_run_messages("a"))


@pytest.mark.parametrize("prepare", [retry, expire, recover, redrive, send])
def test_workspace_counters_are_locked_in_order(
    store_driver: StoreDriver, prepare: Callable[[StoreDriver], Callable[[], Any]]
) -> None:
    act = prepare(store_driver)
    with psycopg.connect(store_driver.url) as other, ThreadPoolExecutor(1) as threads:
        other.execute(TAKE, ("aa",))
        done = threads.submit(act)
        eventually(
            lambda: store_driver.behind.query(WAITS) == [(1,)],
            within=10,
            description="a transaction waits for the lock",
        )
        other.execute("SET LOCAL lock_timeout = '1s'")
        try:
            other.execute(TAKE, ("zz",))
        finally:
            other.rollback()
            done.result(20)
    store_driver.audit()


def test_savepoint_rollback_discards_counter_changes(store_driver: StoreDriver) -> None:
    """A batch item that fails after updating counters leaves them unchanged."""
    submit(store_driver)
    session, workspace = PLACES[0]
    with store_driver.store.runs._transaction([session]) as transaction:
        savepoint = transaction.savepoint()
        transaction.adjust_queued_count(session, workspace, 1)
        savepoint.rollback()
    assert not transaction.queued_deltas
    store_driver.audit()


def test_children_are_counted_under_the_locks_of_sessions_alone(store_driver: StoreDriver) -> None:
    """Also locking parent runs would deadlock with starts and settles that use another order."""
    store_driver.submit("s1", "parent", workspace_id=PLACES[0][1])
    fence = fence_of(store_driver.start("s1"))
    by = ParentAttempt(fence.session_id, fence.run_id, fence.attempt, fence.token, ChildBounds())
    below = replace(
        store_driver.store.sessions.get_session(SessionId("s1"), None),
        id=SessionId("below"),
        parent_run_id=fence.run_id,
    )
    child = store_driver.new("below", "child", workspace_id=PLACES[0][1], parent_run_id=fence.run_id, parent=by)
    with psycopg.connect(store_driver.url) as other:
        other.execute("SELECT id FROM runs FOR UPDATE")
        store_driver.store.child_runs.open_child_session(below, by)
        assert isinstance(store_driver.send(child)[0], AcceptedRun)


def build_run_messages(name: str) -> list[NewMessage]:
    options = AgentDeliveryOptions(mode=MessageMode.RUN, sender=Sender(by="key:k1"))
    return [
        NewMessage(id=f"msg_{name}_{session}", workspace_id=workspace, address=session, payload=b"x", for_agent=options)
        for session, workspace in open_places(name)
    ]


def open_places(name: str) -> list[tuple[SessionId, WorkspaceId]]:
    """Return a thread's own session in each workspace."""
    return [(SessionId(f"ses_{name[0]}_{workspace}"), workspace) for _, workspace in PLACES]


@pytest.mark.parametrize("limit", [{"runs_per_minute": 1, "runs_burst": 30}, {"max_queued_runs": 30}])
def test_concurrent_messages_and_submits_share_a_limit_without_a_deadlock(store_driver: StoreDriver, limit) -> None:
    threads, store = "abcd", store_driver.store
    for _, workspace in PLACES:
        store.access.update_workspace(workspace, limit)
    for session, workspace in (each for name in threads for each in open_places(name)):
        store_driver.session(session, workspace=workspace)

    def enter(thread: str) -> None:
        for name in (f"{thread}{number}" for number in range(15)):
            if thread in "ab":
                store.message_sends.send_messages(build_run_messages(name)[:: 1 if thread == "a" else -1])
            else:
                places = open_places(name)
                store_driver.send(*(store_driver.new(each, name + each, workspace_id=ws) for each, ws in places))

    with ThreadPoolExecutor(len(threads)) as pool:
        list(pool.map(enter, threads))  # A deadlock raises Unavailable.
    # The count of queued runs is read without a lock, so each other transaction can add one run.
    most = 30 + len(threads) - 1 if "max_queued_runs" in limit else 31
    counts = store_driver.behind.query("SELECT count(*) FROM runs GROUP BY workspace_id")
    assert [30 <= count <= most for (count,) in counts] == [True, True]
    store_driver.audit()

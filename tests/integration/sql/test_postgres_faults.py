"""Test PostgreSQL disconnects, uncertain commits and hangs."""

import os
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import psycopg
import pytest

from oah.adapters.sql.postgres import connections
from oah.adapters.sql.store import open_store
from oah.core.model.ids import ClaimToken, RunId, SessionId, WorkerId
from oah.core.model.runs.run import Outcome, RunStatus
from oah.errors import InDoubt, InvalidRequest, Unavailable
from oah.ports.store.protocol import NothingEligible, Settlement, StartedRun
from oah.ports.store.store import Store
from tests.support import eventually
from tests.support.harnesses.store_driver import EPOCH, StoreDriver, accepted, fence_of
from tests.support.servers.proxy_sql import AtCommit, CommitProxy, commit_proxy

S1, W1 = SessionId("s1"), WorkerId("w.1")


@pytest.fixture
def store_driver(postgres_url: str) -> Iterator[StoreDriver]:
    """Use PostgreSQL only."""
    store = open_store(postgres_url)
    made = StoreDriver(store, postgres_url)
    made.session()
    yield made
    store.close()


@pytest.fixture
def proxy(postgres_url: str) -> Iterator[CommitProxy]:
    """Provide a fault-injecting proxy for the database."""
    with commit_proxy(postgres_url) as made:
        yield made


@pytest.fixture
def shaky(proxy: CommitProxy) -> Iterator[Store]:
    """Provide a store that connects through the proxy."""
    store = open_store(proxy.url)
    yield store
    store.close()


def test_locked_read_finds_start_after_lost_commit_reply(
    store_driver: StoreDriver, shaky: Store, proxy: CommitProxy
) -> None:
    store_driver.submit(run_id="a")
    claims = [store_driver.claim()]
    proxy.at_commit = AtCommit.CUT_AFTER
    with pytest.raises(InDoubt):
        shaky.attempts.start(W1, EPOCH, claims)
    reply = shaky.attempts.resolve_in_doubt_start(W1, claims)[0]
    assert isinstance(reply, StartedRun) and reply.run.id == "a"
    store_driver.audit()


def test_start_rolls_back_on_disconnect_before_commit(
    store_driver: StoreDriver, shaky: Store, proxy: CommitProxy
) -> None:
    store_driver.submit(run_id="a")
    claims = [store_driver.claim()]
    proxy.at_commit = AtCommit.CUT_BEFORE
    with pytest.raises(InDoubt):
        shaky.attempts.start(W1, EPOCH, claims)
    assert shaky.attempts.resolve_in_doubt_start(W1, claims) == [NothingEligible(S1)]
    store_driver.audit()


def test_locked_read_waits_for_in_flight_commit(store_driver: StoreDriver, shaky: Store, proxy: CommitProxy) -> None:
    store_driver.submit(run_id="a")
    claims = [store_driver.claim()]
    proxy.at_commit = AtCommit.STALL
    with pytest.raises(InDoubt):
        shaky.attempts.start(W1, EPOCH, claims)
    assert store_driver.run("a").status is RunStatus.QUEUED
    with ThreadPoolExecutor(1) as pool:
        answer = pool.submit(store_driver.store.attempts.resolve_in_doubt_start, W1, claims)
        eventually(lambda: _waiting_for_a_lock(store_driver), description="the read waits for the lock")
        assert not answer.done()
        proxy.release()
        reply = answer.result(60)[0]
    assert isinstance(reply, StartedRun) and reply.run.id == "a"


@pytest.mark.parametrize("how", [AtCommit.CUT_AFTER, AtCommit.CUT_BEFORE])
def test_a_settle_in_doubt_is_decided_by_the_locked_read(
    store_driver: StoreDriver, shaky: Store, proxy: CommitProxy, how: AtCommit
) -> None:
    store_driver.submit(run_id="a")
    settlement = Settlement(fence_of(store_driver.start()), Outcome(RunStatus.COMPLETED, "x"))
    proxy.at_commit = how
    with pytest.raises(InDoubt):
        shaky.attempts.settle([settlement])
    outcome = shaky.attempts.resolve_in_doubt_settle([settlement])[0]
    assert outcome.applied == (how is AtCommit.CUT_AFTER)
    if not outcome.applied:
        assert outcome.status is RunStatus.RUNNING
        assert shaky.attempts.settle([settlement])[0].applied
    store_driver.audit()


def test_a_submit_in_doubt_is_repeated_with_its_key(
    store_driver: StoreDriver, shaky: Store, proxy: CommitProxy
) -> None:
    through = StoreDriver(shaky, store_driver.url)
    proxy.at_commit = AtCommit.CUT_AFTER
    with pytest.raises(InDoubt):
        through.send(store_driver.new(run_id="a", idempotency_key="k", request_hash="h"))
    again = accepted(through.send(store_driver.new(run_id="b", idempotency_key="k", request_hash="h"))[0])
    assert again.replayed and again.run.id == "a"


def test_ordinary_write_raises_in_doubt_on_lost_reply(
    store_driver: StoreDriver, shaky: Store, proxy: CommitProxy
) -> None:
    store_driver.submit(run_id="a")
    proxy.at_commit = AtCommit.CUT_AFTER
    with pytest.raises(InDoubt):
        shaky.runs.cancel(RunId("a"), None, by="test")
    assert shaky.runs.get_run(RunId("a"), None).status is RunStatus.CANCELLED


def test_disconnect_before_commit_is_not_in_doubt(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    with psycopg.connect(store_driver.url) as holder, ThreadPoolExecutor(1) as pool:
        holder.execute("SELECT 1 FROM sessions WHERE id = 's1' FOR UPDATE")
        starting = pool.submit(store_driver.try_start, store_driver.claim())
        eventually(lambda: _waiting_for_a_lock(store_driver), description="the start waits for the lock")
        store_driver.behind.query(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
            " WHERE wait_event_type = 'Lock' AND datname = current_database()"
        )
        with pytest.raises(Unavailable) as lost:
            starting.result(60)
        assert not isinstance(lost.value, InDoubt)
        holder.rollback()
    assert store_driver.start().run.id == "a"


def test_start_skips_run_cancelled_during_lock_wait(store_driver: StoreDriver) -> None:
    """The transaction holding the lock cancels the first run."""
    store_driver.session("s2")
    for session in ("s1", "s2"):
        store_driver.submit(session, f"{session}-a")
        store_driver.submit(session, f"{session}-b")
    with psycopg.connect(store_driver.url) as holder, ThreadPoolExecutor(1) as pool:
        holder.execute("SELECT 1 FROM sessions WHERE id = 's1' FOR UPDATE")
        starting = pool.submit(store_driver.try_start, store_driver.claim("s1"), store_driver.claim("s2"))
        eventually(lambda: _waiting_for_a_lock(store_driver), description="the start waits for the lock")
        holder.execute("UPDATE runs SET status = 'cancelled', ended_at = now() WHERE id = 's1-a'")
        holder.commit()
        replies = starting.result(60)
    assert [reply.run.id for reply in replies if isinstance(reply, StartedRun)] == ["s1-b", "s2-a"]


def test_concurrent_activation_affects_only_its_session(store_driver: StoreDriver) -> None:
    store_driver.session("s2")
    store_driver.submit("s1", "s1-a")
    store_driver.submit("s2", "s2-a")
    with psycopg.connect(store_driver.url) as holder, ThreadPoolExecutor(1) as pool:
        holder.execute("SELECT 1 FROM sessions WHERE id = 's1' FOR UPDATE")
        starting = pool.submit(store_driver.try_start, store_driver.claim("s1"), store_driver.claim("s2"))
        eventually(lambda: _waiting_for_a_lock(store_driver), description="the start waits for the lock")
        holder.execute(
            "UPDATE runs SET status = 'running', attempt = 1, claim_token = 't', worker_id = 'w' WHERE id = 's1-a'"
        )
        holder.commit()
        one, two = starting.result(60)
    assert type(one).__name__ == "AlreadyActive"
    assert isinstance(two, StartedRun) and two.run.id == "s2-a"


def test_mark_lock_wait_is_bounded(store_driver: StoreDriver) -> None:
    table = []
    for name in ("a", "b", "c"):
        store_driver.session(name)
        store_driver.submit(name)
        table.append((SessionId(name), fence_of(store_driver.start(name)).token))
    with psycopg.connect(store_driver.url) as holder:
        holder.execute("SELECT 1 FROM session_owners WHERE session_id = 'b' FOR UPDATE")
        reply = store_driver.store.attempts.mark(W1, table, timeout=timedelta(seconds=8))
        assert reply.confirmed == {"a", "c"}
        assert reply.unread == {"b"}
        holder.rollback()
    assert store_driver.store.attempts.mark(W1, table, timeout=timedelta(seconds=5)).confirmed == {"a", "b", "c"}


def test_mark_times_out_on_silent_server(store_driver: StoreDriver) -> None:
    store_driver.submit()
    table = [(S1, fence_of(store_driver.start()).token)]
    store_driver.store.attempts.mark(W1, table, timeout=timedelta(seconds=5))
    (pid,) = store_driver.behind.query(
        "SELECT pid FROM pg_stat_activity"
        " WHERE query LIKE '%cancel_requested_at IS NOT NULL%' AND pid <> pg_backend_pid()"
    )[0]
    os.kill(pid, signal.SIGSTOP)
    try:
        with pytest.raises(Unavailable):
            store_driver.store.attempts.mark(W1, table, timeout=timedelta(seconds=0.5))
        assert store_driver.store.attempts.mark(W1, table, timeout=timedelta(seconds=5)).confirmed == {"s1"}
    finally:
        os.kill(pid, signal.SIGCONT)


def test_the_mark_does_not_wait_for_the_stores_other_work(store_driver: StoreDriver) -> None:
    """Marks use a dedicated connection, so they succeed while all pooled connections are blocked."""
    store_driver.submit()
    table = [(S1, fence_of(store_driver.start()).token)]
    store_driver.session("s2")
    store = open_store(store_driver.url, pool=2)
    with psycopg.connect(store_driver.url) as holder, ThreadPoolExecutor(4) as pool:
        holder.execute("SELECT 1 FROM sessions WHERE id = 's2' FOR UPDATE")
        stuck = [pool.submit(StoreDriver(store, store_driver.url).send, store_driver.new("s2")) for _ in range(4)]
        eventually(lambda: _waiting_for_a_lock(store_driver, 2), description="the pool is full")
        assert store.attempts.mark(W1, table, timeout=timedelta(seconds=5)).confirmed == {"s1"}
        holder.rollback()
        for future in stuck:
            accepted(future.result(20)[0])
    store.close()


def test_a_stopped_holder_of_a_lock_is_ended_by_the_server(
    store_driver: StoreDriver, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A process frozen before COMMIT must not block recovery of its sessions."""
    monkeypatch.setitem(connections.SERVER_SETTINGS, "idle_in_transaction_session_timeout", "300ms")
    frozen = open_store(store_driver.url)
    store_driver.submit(run_id="a")
    locked, thawed = threading.Event(), threading.Event()

    def freeze() -> None:
        with frozen.sessions._transaction([S1]) as transaction:  # type: ignore[attr-defined]
            locked.set()
            thawed.wait(60)
            transaction.read_queue_state(S1)

    with ThreadPoolExecutor(1) as pool:
        freezing = pool.submit(freeze)
        assert locked.wait(60)
        assert store_driver.start().run.id == "a", "the lock was given back"
        thawed.set()
        with pytest.raises(Unavailable):
            freezing.result(60)
    frozen.close()


def test_an_unreachable_server_is_unavailable() -> None:
    nowhere = open_store("postgresql://postgres@/postgres?host=/nonexistent")
    table = [(S1, ClaimToken("t"))]
    for call in (
        nowhere.check,
        nowhere.migrate,
        nowhere.access.list_workspaces,
        lambda: nowhere.attempts.mark(W1, table, timeout=timedelta(seconds=1)),
    ):
        with pytest.raises(Unavailable):
            call()
    nowhere.close()


def test_store_reconnects_after_connections_are_terminated(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    others = "FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
    store_driver.behind.query(f"SELECT pg_terminate_backend(pid) {others}")
    eventually(lambda: not store_driver.behind.query(f"SELECT pid {others}"), description="the connections have ended")
    assert store_driver.start().run.id == "a"


def test_invalid_database_url_is_rejected() -> None:
    for url in ("mysql://x/y", "postgresql://%zz", "sqlite://", "sqlite:///:memory:", "nonsense"):
        with pytest.raises(InvalidRequest):
            open_store(url)


def _waiting_for_a_lock(store_driver: StoreDriver, at_least: int = 1) -> bool:
    (found,) = store_driver.behind.query(
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()"
    )[0]
    return bool(found >= at_least)

"""Test liveness marks and recovery: marked owners are kept, and orphaned runs are recovered once."""

import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import timedelta

import pytest

from oah.adapters.sql.store import open_store
from oah.core.model.ids import ClaimToken, EpochId, RunId, SessionId, WorkerId
from oah.core.model.runs.run import ReadyClass, RecoveryState, RunError, RunStatus, StopReason
from oah.core.model.sessions.session import SessionState
from oah.core.policy.recovery.lost_runs import Override, Strategy
from oah.ports.store.protocol import MarkReply, RecoveryAction, RecoveryWrite
from tests.support.harnesses.store_driver import StoreDriver, fence_of

S1, W1 = SessionId("s1"), WorkerId("w.1")
SECOND = timedelta(seconds=1)


def test_mark_confirms_only_owned_sessions(store_driver: StoreDriver) -> None:
    table = []
    for name in ("a", "b", "parked", "gone"):
        store_driver.session(name)
        store_driver.submit(name)
        start = store_driver.start(name)
        table.append((SessionId(name), fence_of(start).token))
        store_driver.behind.age_owner(name, timedelta(seconds=20))
        if name == "parked":
            store_driver.settle(start, keep=True)
        if name == "gone":
            store_driver.settle(start)
    table[1] = (table[1][0], ClaimToken("other"))
    reply = store_driver.store.attempts.mark(W1, [*table, (SessionId("nowhere"), ClaimToken("x"))], timeout=5 * SECOND)
    assert reply == MarkReply(frozenset({SessionId("a"), SessionId("parked")}))
    ages = {owner.session_id: owner.age for owner in store_driver.store.owners.list_owners()}
    assert ages[SessionId("a")] < 15 * SECOND < ages[SessionId("b")]
    assert ages[SessionId("parked")] < 15 * SECOND
    assert store_driver.store.attempts.mark(WorkerId("w.2"), table, timeout=5 * SECOND).confirmed == frozenset()
    assert store_driver.store.attempts.mark(W1, [], timeout=5 * SECOND) == MarkReply(frozenset())


def test_mark_reports_cancel_requests(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    fence = fence_of(store_driver.start())
    store_driver.store.runs.cancel(RunId("a"), None, by="someone")
    for _ in range(2):
        assert store_driver.store.attempts.mark(W1, [(S1, fence.token)], timeout=5 * SECOND).cancels == (fence,)
    store_driver.settle(fence, RunStatus.CANCELLED)
    assert store_driver.store.attempts.mark(W1, [(S1, fence.token)], timeout=5 * SECOND) == MarkReply(frozenset())


def test_owner_rows_are_listed_with_what_recovery_needs(store_driver: StoreDriver) -> None:
    for name, worker in (("a", "w.1"), ("b", "w.2"), ("c", "w.2")):
        store_driver.session(name)
        store_driver.submit(name)
        store_driver.start(name, worker=worker)
    store_driver.submit("c")
    store_driver.settle(fence_of_active(store_driver, "c"), keep=True)
    store_driver.behind.age_owner("b", timedelta(minutes=1))
    owners = store_driver.store.owners.list_owners()
    assert [owner.session_id for owner in owners] == ["a", "b", "c"]
    assert [owner.session_id for owner in store_driver.store.owners.list_owners(limit=1, after=SessionId("a"))] == ["b"]
    assert [owner.session_id for owner in store_driver.store.owners.list_owners(stale_for=30 * SECOND)] == ["b"]
    assert [owner.session_id for owner in store_driver.store.owners.list_owners_by_worker([WorkerId("w.2")])] == [
        "b",
        "c",
    ]
    for worker, host in (("w.1", "h1"), ("w.2", "h2"), ("w.3", "h3"), ("x.1", "h1")):
        store_driver.store.recovery.record_worker(WorkerId(worker), worker.partition(".")[0], host)
    assert store_driver.store.owners.filter_names_owning_sessions(["w", "x", "y"]) == {"w"}
    assert (
        store_driver.store.owners.filter_names_owning_sessions(["w"], host="h2")
        == {"w"}
        != store_driver.store.owners.filter_names_owning_sessions(["w"], host="h3")
    )
    assert owners[1].age >= 60 * SECOND
    assert (owners[0].run_status, owners[0].attempt, owners[0].ready_class) == (
        RunStatus.RUNNING,
        1,
        ReadyClass.INTERACTIVE,
    )
    assert (owners[2].parked, owners[2].run_id, owners[2].ready_class) == (True, None, ReadyClass.INTERACTIVE)


def fence_of_active(store_driver: StoreDriver, session: str):  # type: ignore[no-untyped-def]
    """Build the active run's fence from the session's owner row."""
    from oah.ports.store.protocol import RunFence

    owner = store_driver.owner(session)
    assert owner.run_id is not None
    return RunFence(owner.session_id, owner.run_id, owner.attempt, owner.token)


def test_requeue_keeps_the_place_and_writes_the_record(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    store_driver.start()
    after = store_driver.recover(store_driver.owner(), reason="worker_lost", by="controller-1")
    assert (after.applied, after.status, after.waiting) == (True, RunStatus.QUEUED, ReadyClass.INTERACTIVE)
    run = store_driver.run("a")
    assert (run.position, run.attempt, run.recovery_attempts, run.failed_attempts) == (1, 1, 1, 0)
    assert (run.started_at, run.heartbeat_at, run.ended_at, run.error) == (None, None, None, None)
    assert run.recovery_state is RecoveryState.REQUEUED
    assert run.recovery is not None
    at = run.recovery["last_recovered_at"]
    assert run.recovery["history"][0].pop("seen_at") <= at
    assert run.recovery == {
        "state": "requeued",
        "strategy": "requeue_running",
        "attempts": 1,
        "uncounted_losses": 0,
        "suspect": False,
        "max_attempts": 3,
        "reason": "worker_lost",
        "last_recovered_by": "controller-1",
        "last_recovered_at": at,
        "first_recovered_at": at,
        "manual_requeue_count": 0,
        "policy_from": {},
        "history": [{"attempt": 1, "worker": "w.1", "at": at, "decision": "requeued", "reason": "worker_lost"}],
    }
    assert at.startswith("20")
    assert store_driver.events()[-2:] == ["run.recovered", "run.queued"]
    assert [(step.kind, step.name) for step in store_driver.store.runs.list_steps(RunId("a"))] == [
        ("system", "run.requeued")
    ]
    assert store_driver.store.runs.list_attempts(RunId("a"))[0].outcome == "worker_lost"
    assert store_driver.store.owners.get_owners([S1]) == []
    store_driver.audit()


def test_recovery_history_keeps_last_ten_entries(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    for _ in range(12):
        store_driver.start()
        store_driver.recover(store_driver.owner())
    record = store_driver.run("a").recovery
    assert record is not None
    assert [entry["attempt"] for entry in record["history"]] == list(range(3, 13))
    assert (record["attempts"], record["first_recovered_at"] < record["history"][0]["at"]) == (12, True)


def test_owner_includes_run_and_workspace_policies(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.start()
    assert (store_driver.owner().run_policy, store_driver.owner().workspace_policy) == (Override(), Override())
    store_driver.session("s2")
    store_driver.submit("s2", recovery_strategy="requeue_all", recovery_max_attempts=0)
    store_driver.start("s2")
    store_driver.store.access.update_workspace(
        "default", {"recovery_strategy": Strategy.FAIL, "recovery_max_attempts": 7}
    )
    assert store_driver.owner("s2").run_policy == Override(Strategy.REQUEUE_ALL, 0)
    assert {owner.workspace_policy for owner in store_driver.store.owners.list_owners()} == {Override(Strategy.FAIL, 7)}
    store_driver.behind.query("UPDATE workspaces SET recovery_strategy = 'of_a_later_release'")
    assert store_driver.owner().workspace_policy == Override(Strategy.FAIL, 7)
    assert store_driver.store.access.get_workspace("default").recovery_strategy is Strategy.FAIL


@pytest.mark.parametrize(
    ("action", "state", "kinds"),
    [
        (RecoveryAction.FAIL, RecoveryState.FAILED, ["run.failed"]),
        (RecoveryAction.QUARANTINE, RecoveryState.QUARANTINED, ["run.quarantined", "dead_letter.added", "run.failed"]),
    ],
)
def test_fail_and_quarantine_end_run(
    store_driver: StoreDriver, action: RecoveryAction, state: RecoveryState, kinds: list[str]
) -> None:
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    store_driver.start()
    after = store_driver.recover(store_driver.owner(), action)
    assert (after.status, after.waiting) == (RunStatus.FAILED, ReadyClass.INTERACTIVE)
    run = store_driver.run("a")
    assert (run.status, run.recovery_state, run.recovery_attempts) == (RunStatus.FAILED, state, 1)
    assert isinstance(run.error, RunError) and run.error.code == "worker_lost"
    assert store_driver.events()[3:] == kinds
    store_driver.audit()


@pytest.mark.parametrize("action", list(RecoveryAction))
def test_cancel_request_overrides_recovery_action(store_driver: StoreDriver, action: RecoveryAction) -> None:
    store_driver.submit(run_id="a")
    store_driver.start()
    owner = store_driver.owner()
    store_driver.store.runs.cancel(RunId("a"), None, by="someone")
    after = store_driver.recover(owner, action)
    assert (after.applied, after.status) == (True, RunStatus.CANCELLED)
    assert store_driver.run("a").status is RunStatus.CANCELLED
    store_driver.audit()


@pytest.mark.parametrize("reason", [each for each in StopReason if each.is_attempt_timeout])
def test_recovery_clears_attempt_timeout(store_driver: StoreDriver, reason: StopReason) -> None:
    """The owner died before acting on a step timeout, so the run is recovered normally."""
    store_driver.submit(run_id="a")
    store_driver.start()
    store_driver.store.runs.cancel(RunId("a"), None, by="leader", reason=reason)
    owner = store_driver.owner()
    assert not owner.cancel_requested
    assert store_driver.recover(owner).status is RunStatus.QUEUED
    run = store_driver.run("a")
    assert (run.cancel_requested_at, run.cancel_requested_by, run.stop_reason) == (None, None, None)
    store_driver.audit()


def test_recovery_keeps_cancel_actor_and_reason(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.start()
    store_driver.store.runs.cancel(RunId("a"), None, by="someone", reason=StopReason.INTERRUPT)
    store_driver.recover(store_driver.owner())
    event = store_driver.store.events.list_events(S1, after=0, limit=100)[-1]
    assert (event.type, event.data["by"], event.data["reason"]) == ("run.cancelled", "someone", "interrupt")


def test_recovery_drops_idle_owner(store_driver: StoreDriver) -> None:
    store_driver.submit()
    store_driver.settle(store_driver.start(), keep=True)
    store_driver.submit()
    after = store_driver.recover(store_driver.owner(), RecoveryAction.DROP_OWNER)
    assert (after.applied, after.status, after.waiting) == (True, None, ReadyClass.INTERACTIVE)
    assert store_driver.store.owners.get_owners([S1]) == []
    store_driver.audit()


def test_parked_owner_blocks_start_on_other_worker(store_driver: StoreDriver) -> None:
    store_driver.submit()
    store_driver.settle(store_driver.start(), keep=True)
    store_driver.submit()
    assert type(store_driver.try_start(store_driver.claim(), worker="w.2")[0]).__name__ == "AlreadyActive"


def test_mark_after_read_prevents_recovery(store_driver: StoreDriver) -> None:
    store_driver.submit()
    fence = fence_of(store_driver.start())
    store_driver.behind.age_owner("s1", timedelta(minutes=1))
    stale = store_driver.store.owners.list_owners(stale_for=30 * SECOND)[0]
    store_driver.store.attempts.mark(W1, [(S1, fence.token)], timeout=5 * SECOND)
    before = store_driver.behind.query("SELECT * FROM runs")
    assert not store_driver.recover(stale).applied
    assert store_driver.behind.query("SELECT * FROM runs") == before
    assert store_driver.settle(fence).applied
    store_driver.audit()


@pytest.mark.parametrize("change", ["settled", "settled_kept", "released", "started_again", "next_run"])
def test_state_change_after_read_prevents_recovery(store_driver: StoreDriver, change: str) -> None:
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    token = store_driver.token()
    fence = fence_of(store_driver.start(token=token))
    owner = store_driver.owner()
    match change:
        case "settled":
            store_driver.settle(fence)
        case "settled_kept":
            store_driver.settle(fence, keep=True)
        case "released":
            store_driver.store.attempts.release([fence])
        case "started_again":
            store_driver.store.attempts.release([fence])
            store_driver.start(token=token)
        case "next_run":
            store_driver.settle(fence, keep=True)
            store_driver.start(token=token)
    rows = (
        store_driver.behind.query("SELECT * FROM runs ORDER BY id"),
        store_driver.behind.query("SELECT * FROM session_owners"),
    )
    assert not store_driver.recover(owner).applied
    assert rows == (
        store_driver.behind.query("SELECT * FROM runs ORDER BY id"),
        store_driver.behind.query("SELECT * FROM session_owners"),
    )
    store_driver.audit()


def test_owner_with_active_run_is_not_dropped(store_driver: StoreDriver) -> None:
    store_driver.submit()
    store_driver.start()
    assert not store_driver.recover(store_driver.owner(), RecoveryAction.DROP_OWNER).applied
    store_driver.audit()


def test_stale_item_does_not_fail_recovery_batch(store_driver: StoreDriver) -> None:
    for name in ("a", "b", "c"):
        store_driver.session(name)
        store_driver.submit(name)
        store_driver.start(name)
    owners = [store_driver.owner(name) for name in ("c", "a", "b")]
    owners[1] = replace(owners[1], seen_at="2020-01-01T00:00:00.000001+00:00")
    owners.append(replace(owners[0], session_id=SessionId("nowhere")))
    writes = [RecoveryWrite(o, RecoveryAction.REQUEUE, "requeue_running", 3, "worker_lost", "test") for o in owners]
    assert [after.applied for after in store_driver.store.recovery.apply_recovery(writes)] == [True, False, True, False]
    assert store_driver.store.recovery.apply_recovery([]) == []
    store_driver.audit()


def test_one_batch_applies_every_action(store_driver: StoreDriver) -> None:
    writes = []
    for action in RecoveryAction:
        for name in (f"{action}-open", f"{action}-closing"):
            store_driver.session(name)
            store_driver.submit(name, name)
            start = store_driver.start(name)
            if action is RecoveryAction.DROP_OWNER:
                store_driver.settle(start, keep=True)
            writes.append(RecoveryWrite(store_driver.owner(name), action, "x", 3, f"reason of {name}", "z"))
        store_driver.behind.query(f"UPDATE sessions SET state = 'closing' WHERE id = '{action}-closing'")
    statuses = {"REQUEUE": "queued", "FAIL": "failed", "QUARANTINE": "failed", "CANCEL": "cancelled"}
    for write, result in zip(writes, store_driver.store.recovery.apply_recovery(writes), strict=True):
        name = write.owner.session_id
        assert (result.applied, result.status) == (True, statuses.get(write.action.name))
        is_closed = name.endswith("closing") and write.action is not RecoveryAction.REQUEUE
        assert (store_driver.store.sessions.get_session(name, None).state is SessionState.CLOSED) == is_closed
        if result.status is not None:
            last = store_driver.store.events.list_events(name, after=0, limit=100)[-1]
            assert (last.number, last.data["reason"]) == (result.event_number, write.reason)
    assert store_driver.store.owners.list_owners() == []
    store_driver.audit()


def test_concurrent_recoveries_apply_once(store_driver: StoreDriver) -> None:
    names = [f"t{n}" for n in range(8)]
    for name in names:
        store_driver.session(name)
        store_driver.submit(name, f"{name}-a")
        store_driver.start(name)
    owners = store_driver.store.owners.list_owners()
    other = open_store(store_driver.url)
    barrier = threading.Barrier(2)

    def recover(store: object, order: int) -> list[bool]:
        writes = [
            RecoveryWrite(o, RecoveryAction.REQUEUE, "requeue_running", 3, "worker_lost", "test")
            for o in owners[::order]
        ]
        barrier.wait()
        return [after.applied for after in store.recovery.apply_recovery(writes)][::order]  # type: ignore[attr-defined]

    with ThreadPoolExecutor(2) as pool:
        one, two = pool.submit(recover, store_driver.store, 1), pool.submit(recover, other, -1)
        for left, right in zip(one.result(), two.result(), strict=True):
            assert left != right
    other.close()
    assert all(store_driver.run(f"{name}-a").recovery_attempts == 1 for name in names)
    store_driver.audit()


def test_marks_and_recoveries_in_a_race_agree(store_driver: StoreDriver) -> None:
    """For each session, exactly one of the mark and the recovery succeeds."""
    names = [f"t{n}" for n in range(20)]
    table = []
    for name in names:
        store_driver.session(name)
        store_driver.submit(name)
        table.append((SessionId(name), fence_of(store_driver.start(name)).token))
    owners = store_driver.store.owners.list_owners()
    other = open_store(store_driver.url)
    barrier = threading.Barrier(2)

    def marks() -> frozenset[SessionId]:
        barrier.wait()
        return other.attempts.mark(W1, table[::-1], timeout=20 * SECOND).confirmed

    def recoveries() -> set[SessionId]:
        barrier.wait()
        return {owner.session_id for owner in owners if store_driver.recover(owner).applied}

    with ThreadPoolExecutor(2) as pool:
        confirmed, moved = pool.submit(marks), pool.submit(recoveries)
        assert confirmed.result() | moved.result() == set(names)
        assert not confirmed.result() & moved.result()
    other.close()
    store_driver.audit()


def test_a_closing_session_closes_when_recovery_ends_its_last_run(store_driver: StoreDriver) -> None:
    store_driver.submit()
    store_driver.store.sessions.close_session(S1, None)
    store_driver.start()
    store_driver.recover(store_driver.owner(), RecoveryAction.FAIL)
    assert store_driver.store.sessions.get_session(S1, None).state is SessionState.CLOSED


def test_mint_epoch_is_compare_and_set(store_driver: StoreDriver) -> None:
    store = store_driver.store
    one, two, three = EpochId("one"), EpochId("two"), EpochId("three")
    assert store.recovery.current_epoch() is None
    assert store.recovery.mint_epoch(one, over=None)
    assert not store.recovery.mint_epoch(two, over=None)
    assert not store.recovery.mint_epoch(two, over=three)
    assert store.recovery.mint_epoch(two, over=one)
    assert not store.recovery.mint_epoch(three, over=one)
    assert not store.recovery.mint_epoch(one, over=two), "an id is never used twice"
    assert store.recovery.current_epoch() == two
    assert store.recovery.has_epoch(one) and store.recovery.has_epoch(two) and not store.recovery.has_epoch(three)


def test_concurrent_epoch_mints_have_one_winner(store_driver: StoreDriver) -> None:
    barrier = threading.Barrier(4)

    def mint(n: int) -> bool:
        barrier.wait()
        return store_driver.store.recovery.mint_epoch(EpochId(f"e{n}"), over=None)

    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(mint, range(4))) == [False, False, False, True]


def test_record_worker_is_idempotent(store_driver: StoreDriver) -> None:
    for _ in range(2):
        store_driver.store.recovery.record_worker(W1, "w", "host")
    assert store_driver.behind.query("SELECT id, name, host FROM workers") == [("w.1", "w", "host")]

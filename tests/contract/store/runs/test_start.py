"""Test that start picks the first eligible run and allows one active run per session."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta

import pytest

from oah.adapters.sql.store import open_store
from oah.core.model.ids import ClaimToken, RunId, SessionId, WorkerId
from oah.core.model.runs.run import RunStatus, StartReason
from oah.core.model.sessions.session import HoldReason
from oah.core.policy.recovery.suspects import is_suspect
from oah.ports.store.protocol import (
    AlreadyActive,
    CancelResult,
    NothingEligible,
    RecoveryAction,
    SessionHeld,
    SessionSuspect,
    StartClaim,
    StartedRun,
)
from tests.support.clock import Countdown
from tests.support.harnesses.store_driver import EPOCH, StoreDriver, fence_of, started


def test_start_picks_first_eligible_run_and_records_owner(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    reply = store_driver.start(token="f" * 32)
    assert (reply.run.id, reply.run.status, reply.run.attempt) == ("a", RunStatus.RUNNING, 1)
    assert (reply.run.worker_id, reply.run.claim_token) == ("w.1", "f" * 32)
    assert (reply.reason, reply.event_number) == (StartReason.FIRST, 3)
    assert (reply.session.queued_count, reply.session.event_seq) == (1, 3)
    owner = store_driver.owner()
    assert (owner.worker_id, owner.token, owner.parked, owner.run_id) == ("w.1", "f" * 32, False, "a")
    assert store_driver.run("a").heartbeat_at is not None
    assert store_driver.behind.query("SELECT dispatched_epoch FROM runs WHERE id = 'a'") == [(EPOCH,)]
    (attempt,) = store_driver.store.runs.list_attempts(RunId("a"))
    assert (attempt.attempt, attempt.reason, attempt.ended_at) == (1, StartReason.FIRST, None)
    store_driver.audit()


def test_every_session_of_a_batch_gets_its_own_answer(store_driver: StoreDriver) -> None:
    countdown = Countdown(timedelta(minutes=30))
    for name in ("active", "held", "suspect", "empty", "parked", "good"):
        store_driver.session(name)
        if name != "empty":
            store_driver.submit(name, f"{name}-1")
            store_driver.submit(name, f"{name}-2")
    running = store_driver.start("active")
    store_driver.settle(store_driver.start("parked", worker="w.2"), keep=True)
    store_driver.start("suspect")
    store_driver.recover(store_driver.owner("suspect"), suspect=True)
    store_driver.store.sessions.hold_session(
        SessionId("held"), None, HoldReason.BACKOFF, until_in=timedelta(minutes=30)
    )
    names = ["good", "held", "active", "nowhere", "suspect", "empty", "parked"]
    replies = store_driver.try_start(*(store_driver.claim(name, suspect=False) for name in names), worker="w.3")
    good, held, active, nowhere, suspect, empty, parked = replies
    assert started(good).run.id == "good-1"
    assert isinstance(held, SessionHeld) and held.reasons == (HoldReason.BACKOFF,)
    assert held.until_in is not None and countdown.may_have(held.until_in)
    assert isinstance(active, AlreadyActive)
    assert (active.worker_id, active.token, active.parked) == ("w.1", running.run.claim_token, False)
    assert countdown.may_have(timedelta(minutes=30) - active.age)
    assert nowhere == NothingEligible(SessionId("nowhere"))
    assert suspect == SessionSuspect(SessionId("suspect"))
    assert empty == NothingEligible(SessionId("empty"))
    assert isinstance(parked, AlreadyActive) and (parked.worker_id, parked.parked) == ("w.2", True)
    store_driver.audit()


@pytest.mark.parametrize(
    ("losses", "record", "suspect"),
    [
        (0, '{"suspect": true}', False),  # requeued manually by 0.3.0
        (1, '{"suspect": false}', False),
        (1, '{"suspect": true}', True),
        (1, '{"attempts": 1}', True),  # recovered by 0.3.0
        (2, '{"suspect": false}', False),  # cleared after two outages
    ],
)
def test_sql_and_policy_agree_on_suspects(store_driver: StoreDriver, losses: int, record: str, suspect: bool) -> None:
    store_driver.submit(run_id="a")
    store_driver.behind.query(f"UPDATE runs SET recovery_attempts = {losses}, recovery = '{record}'")
    assert is_suspect(losses, store_driver.run("a").recovery) is suspect
    [queued] = store_driver.store.queues.get_queued_sessions([SessionId("s1")], EPOCH)
    assert (queued.ready_class == "suspect") is suspect
    [reply] = store_driver.try_start(store_driver.claim(suspect=False))
    assert isinstance(reply, SessionSuspect) is suspect


def test_suspect_starts_when_allowed(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.start()
    store_driver.recover(store_driver.owner(), suspect=True)
    reply = store_driver.start()
    assert (reply.run.attempt, reply.reason, reply.run.recovery_attempts) == (2, StartReason.RECOVERED, 1)
    store_driver.audit()


def test_owner_check_precedes_hold_check(store_driver: StoreDriver) -> None:
    store_driver.submit()
    store_driver.start()
    store_driver.store.sessions.hold_session(SessionId("s1"), None, HoldReason.PAUSED, until_in=None)
    assert isinstance(store_driver.try_start(store_driver.claim(), worker="w.2")[0], AlreadyActive)


def test_a_parked_sessions_owner_starts_its_next_run_under_its_own_token(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    token = store_driver.token()
    store_driver.settle(store_driver.start(token=token), keep=True)
    assert store_driver.owner().parked
    assert store_driver.start(token=token).run.id == "b"
    assert not store_driver.owner().parked
    store_driver.audit()


def test_deferred_run_is_skipped(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="later", delay=timedelta(hours=1))
    store_driver.submit(run_id="now")
    store_driver.settle(store_driver.start())
    assert store_driver.run("now").status is RunStatus.COMPLETED
    assert store_driver.try_start(store_driver.claim())[0] == NothingEligible(SessionId("s1"))
    assert store_driver.run("later").status is RunStatus.QUEUED


def test_due_run_is_ineligible_until_promoted(store_driver: StoreDriver) -> None:
    """A run whose due time has passed by SQL's clock stays deferred until it is promoted."""
    store_driver.submit(run_id="a", delay=timedelta(hours=1))
    store_driver.behind.query("UPDATE runs SET due_at = created_at")
    assert store_driver.try_start(store_driver.claim())[0] == NothingEligible(SessionId("s1"))


def test_runs_start_in_submit_order(store_driver: StoreDriver) -> None:
    for n in range(4):
        store_driver.submit(run_id=f"r{n}")
    order = []
    for _ in range(4):
        reply = store_driver.start()
        order.append(reply.run.id)
        store_driver.settle(reply)
    assert order == ["r0", "r1", "r2", "r3"]


def test_start_on_active_session_reports_owner(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    token = store_driver.start().run.claim_token
    for _ in range(3):
        reply = store_driver.try_start(store_driver.claim(), worker="w.2")[0]
        assert isinstance(reply, AlreadyActive) and reply.token == token
    same = store_driver.try_start(store_driver.claim(token=token))[0]
    assert isinstance(same, AlreadyActive), "a repeated start under the same token starts nothing"
    store_driver.audit()


def test_start_skips_run_cancelled_during_lock_wait(store_driver: StoreDriver) -> None:
    """Start must choose the run after it acquires the session lock."""
    store_driver.session("s2")
    for session in ("s1", "s2"):
        store_driver.submit(session, f"{session}-a")
        store_driver.submit(session, f"{session}-b")
    other = open_store(store_driver.url)
    go, cancelled = threading.Event(), threading.Event()

    def cancel() -> None:
        with other.sessions._transaction([SessionId("s1")]):  # type: ignore[attr-defined]
            go.set()
            cancelled.wait(60)

    with ThreadPoolExecutor(3) as pool:
        # A transaction holds the lock of s1; a cancel queues behind it, and the start behind the cancel.
        holding = pool.submit(cancel)
        assert go.wait(60)
        cancelling = pool.submit(other.runs.cancel, RunId("s1-a"), None, by="test")
        starting = pool.submit(store_driver.try_start, store_driver.claim("s1"), store_driver.claim("s2"))
        with suppress(TimeoutError):
            starting.result(0.3)
        assert not starting.done()
        cancelled.set()
        holding.result(60)
        outcome, replies = cancelling.result(60), starting.result(10)
    other.close()
    assert started(replies[1]).run.id == "s2-a"
    first = started(replies[0]).run.id
    if outcome.result is CancelResult.REMOVED:
        assert first == "s1-b", "the cancelled run is skipped, the next eligible one is started"
        assert store_driver.run("s1-a").status is RunStatus.CANCELLED
    else:
        assert (outcome.result, first) == (CancelResult.SIGNALLED, "s1-a")
        assert store_driver.run("s1-a").cancel_requested_at is not None
    store_driver.audit()


def test_concurrent_start_never_starts_cancelled_run(store_driver: StoreDriver) -> None:
    other = open_store(store_driver.url)
    for n in range(12):
        store_driver.session(f"t{n}")
        store_driver.submit(f"t{n}", f"t{n}-a")
        store_driver.submit(f"t{n}", f"t{n}-b")
    barrier = threading.Barrier(2)

    def cancels() -> list[CancelResult]:
        barrier.wait()
        return [other.runs.cancel(RunId(f"t{n}-a"), None, by="test").result for n in range(12)]

    def starts() -> list[str]:
        barrier.wait()
        batches = [
            store_driver.try_start(*(store_driver.claim(f"t{n + k}") for k in range(3))) for n in range(0, 12, 3)
        ]
        return [started(reply).run.id for batch in batches for reply in batch]

    with ThreadPoolExecutor(2) as pool:
        results, ids = pool.submit(cancels), pool.submit(starts)
        for n, (result, run_id) in enumerate(zip(results.result(), ids.result(), strict=True)):
            assert run_id == f"t{n}-{'b' if result is CancelResult.REMOVED else 'a'}"
    other.close()
    store_driver.audit()


def test_two_workers_start_one_session_and_one_wins(store_driver: StoreDriver) -> None:
    other = open_store(store_driver.url)
    names = [SessionId(f"t{n}") for n in range(10)]
    for name in names:
        store_driver.session(name)
        store_driver.submit(name)
        store_driver.submit(name)
    barrier = threading.Barrier(2)

    def start(store: object, worker: str, order: list[SessionId]) -> dict[str, object]:
        claims = [StartClaim(name, ClaimToken(f"{worker}-{name}")) for name in order]
        barrier.wait()
        return dict(zip(order, store.attempts.start(WorkerId(worker), EPOCH, claims), strict=True))  # type: ignore[attr-defined]

    with ThreadPoolExecutor(2) as pool:
        one = pool.submit(start, store_driver.store, "w.1", names)
        two = pool.submit(start, other, "w.2", names[::-1])
        answers = [one.result(), two.result()]
    for name in names:
        kinds = sorted(type(answer[name]).__name__ for answer in answers)
        assert kinds == ["AlreadyActive", "StartedRun"]
    other.close()
    store_driver.audit()


@pytest.mark.parametrize("action", [RecoveryAction.REQUEUE, RecoveryAction.FAIL])
def test_an_attempt_number_only_grows_and_names_its_reason(store_driver: StoreDriver, action: RecoveryAction) -> None:
    store_driver.submit(run_id="a")
    store_driver.store.attempts.release([fence_of(store_driver.start())])
    second = store_driver.start()
    assert (second.run.attempt, second.reason) == (2, StartReason.RELEASED)
    store_driver.recover(store_driver.owner(), action)
    if action is RecoveryAction.FAIL:
        store_driver.store.requeues.requeue(RunId("a"), None, by="operator")
    third = store_driver.start()
    expected = StartReason.RECOVERED if action is RecoveryAction.REQUEUE else StartReason.REQUEUED
    assert (third.run.attempt, third.reason) == (3, expected)
    reasons = [attempt.reason for attempt in store_driver.store.runs.list_attempts(RunId("a"))]
    assert reasons == [StartReason.FIRST, StartReason.RELEASED, expected]
    store_driver.audit()


def test_start_outcome_reports_committed_state(store_driver: StoreDriver) -> None:
    store_driver.session("s2")
    store_driver.submit(run_id="a")
    store_driver.submit("s2")
    claims = [store_driver.claim(), store_driver.claim("s2")]
    reply = store_driver.try_start(claims[0])[0]
    assert isinstance(reply, StartedRun)
    outcome = store_driver.store.attempts.resolve_in_doubt_start(WorkerId("w.1"), claims)
    assert outcome == [reply, NothingEligible(SessionId("s2"))]
    assert store_driver.store.attempts.resolve_in_doubt_start(WorkerId("w.1"), [store_driver.claim()]) == [
        NothingEligible(SessionId("s1"))
    ]
    store_driver.settle(reply)
    assert store_driver.store.attempts.resolve_in_doubt_start(WorkerId("w.1"), claims[:1]) == [
        NothingEligible(SessionId("s1"))
    ]
    assert store_driver.store.attempts.resolve_in_doubt_start(WorkerId("w.1"), []) == []

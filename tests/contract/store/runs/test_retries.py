"""Test retries, which end an attempt and requeue the run in one fenced transaction."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from oah.core.model.ids import ClaimToken, RunId, SessionId, WorkerId
from oah.core.model.runs.run import (
    OrderMode,
    Outcome,
    ReadyClass,
    RunClass,
    RunError,
    RunStatus,
    StartReason,
    StopReason,
)
from oah.core.model.sessions.session import HoldReason, SessionState
from oah.ports.store.protocol import RetryPlan, RunFence, RunTransitionResult, SessionHeld, Settlement, StartedRun
from tests.support.clock import Countdown
from tests.support.harnesses.store_driver import EPOCH, StoreDriver, fence_of, started

S1 = SessionId("s1")
MINUTE = timedelta(minutes=1)
PLAN = RetryPlan(MINUTE, max_retries=3)


def failed(
    fence: RunFence,
    plan: RetryPlan | None = PLAN,
    *,
    status: RunStatus = RunStatus.FAILED,
    code: str = "exit_nonzero",
    **more: Any,
) -> Settlement:
    outcome = Outcome(status, "said", exit_code=3, error=RunError(code, "exit status 3"), recording_blob="rec")
    return Settlement(fence, outcome, retry=plan, **more)


def fail(
    store_driver: StoreDriver, start: StartedRun, plan: RetryPlan | None = PLAN, **more: Any
) -> RunTransitionResult:
    return store_driver.store.attempts.settle([failed(fence_of(start), plan, **more)])[0]


def pass_time(store_driver: StoreDriver) -> None:
    """Expire the backoff hold and promote the session."""
    store_driver.store.sessions.hold_session(S1, None, HoldReason.BACKOFF, until_in=timedelta(0))
    store_driver.store.queues.promote([], [S1], EPOCH)


def test_strict_order_holds_session_for_retry(store_driver: StoreDriver) -> None:
    countdown = Countdown(MINUTE)
    for run_id in ("a", "b", "c"):
        store_driver.submit(run_id=run_id)
    after = fail(store_driver, store_driver.start())
    assert (after.applied, after.status, after.held) == (True, RunStatus.QUEUED, (HoldReason.BACKOFF,))
    assert after.until_in is not None and countdown.may_have(after.until_in)
    assert after.due is None
    held = store_driver.try_start(store_driver.claim())[0]
    assert isinstance(held, SessionHeld) and held.until_in is not None and held.until_in <= MINUTE
    pass_time(store_driver)
    order = []
    for _ in range(3):
        start = store_driver.start()
        order.append((start.run.id, start.run.attempt, start.reason))
        store_driver.settle(start)
    assert order == [("a", 2, StartReason.RETRIED), ("b", 1, StartReason.FIRST), ("c", 1, StartReason.FIRST)]
    store_driver.audit()


def test_skip_failed_lets_later_runs_proceed(store_driver: StoreDriver) -> None:
    countdown = Countdown(MINUTE)
    store_driver.submit(run_id="a", order_mode=OrderMode.SKIP_FAILED, run_class=RunClass.BACKGROUND)
    store_driver.submit(run_id="b")
    after = fail(store_driver, store_driver.start())
    assert (after.held, after.waiting) == ((), ReadyClass.INTERACTIVE)
    assert after.due is not None
    assert (after.due.run_id, after.due.session_id, after.due.ready_class) == ("a", S1, ReadyClass.BACKGROUND)
    assert countdown.may_have(after.due.due_in)
    assert [run.run_id for run in store_driver.store.queues.list_deferred_runs(after=None, limit=9)] == ["a"]
    assert [
        each.run.id for each in store_driver.store.queues.pending_enqueue(EPOCH, older_than=timedelta(0), limit=9)
    ] == [
        "a",
        "b",
    ]
    store_driver.submit(run_id="c")
    order = [store_driver.start()]
    store_driver.settle(order[0])
    store_driver.store.queues.promote([RunId("a")], [], EPOCH)
    for _ in range(2):
        order.append(store_driver.start())
        store_driver.settle(order[-1])
    assert [start.run.id for start in order] == ["b", "c", "a"]
    store_driver.audit()


@pytest.mark.parametrize("order", [OrderMode.STRICT, OrderMode.SKIP_FAILED])
def test_delay_counts_from_the_recorded_end_of_the_attempt(store_driver: StoreDriver, order: OrderMode) -> None:
    store_driver.submit(run_id="a", order_mode=order)
    fail(store_driver, store_driver.start())
    (attempt,) = store_driver.store.runs.list_attempts(RunId("a"))
    assert store_driver.run("a").due_at - attempt.ended_at == MINUTE


def test_retry_records_failed_attempt(store_driver: StoreDriver) -> None:
    countdown = Countdown(MINUTE)
    store_driver.submit(run_id="a", start_timeout=timedelta(hours=1))
    after = fail(store_driver, store_driver.start())
    run = store_driver.run("a")
    assert (run.status, run.failed_attempts, run.recovery_attempts, run.attempt) == (RunStatus.QUEUED, 1, 0, 1)
    assert (run.worker_id, run.claim_token, run.started_at, run.ended_at) == (None, None, None, None)
    assert (run.error, run.exit_code) == (RunError("exit_nonzero", "exit status 3"), 3)
    assert (run.max_retries, run.position, run.start_by) == (3, 1, None)
    assert run.due_at is not None and countdown.may_have(run.due_at - datetime.now(UTC))
    (attempt,) = store_driver.store.runs.list_attempts(RunId("a"))
    assert (attempt.outcome, attempt.recording_blob) == ("failed", "rec") and attempt.ended_at is not None
    assert store_driver.store.owners.get_owners([S1]) == []
    events = store_driver.store.events.list_events(S1, after=2, limit=9)
    assert [event.type for event in events] == ["run.retrying", "run.queued"]
    assert after.event_number == events[-1].number
    assert events[0].data == {
        "error": {"code": "exit_nonzero", "message": "exit status 3"},
        "exit_code": 3,
        "failed_attempts": 1,
        "max_retries": 3,
        "delay_seconds": 60.0,
        "order": "strict",
    }
    assert events[1].data == {"position": 1, "retried": True}
    assert store_driver.store.sessions.get_session(S1, None).holds.keys() == {HoldReason.BACKOFF}
    store_driver.audit()


def test_a_completed_retry_leaves_no_error(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    fail(store_driver, store_driver.start())
    pass_time(store_driver)
    store_driver.settle(store_driver.start())
    run = store_driver.run("a")
    assert (run.status, run.error, run.exit_code, run.failed_attempts) == (RunStatus.COMPLETED, None, None, 1)


@pytest.mark.parametrize("order", OrderMode)
def test_retries_stop_at_max_retries(store_driver: StoreDriver, order: OrderMode) -> None:
    """SQL enforces the limit even if the worker requests another retry."""
    store_driver.submit(run_id="a", order_mode=order)
    statuses = []
    for _ in range(4):
        statuses.append(fail(store_driver, store_driver.start(), RetryPlan(MINUTE, max_retries=3)).status)
        pass_time(store_driver)
        store_driver.store.queues.promote([RunId("a")], [], EPOCH)
    assert statuses == [RunStatus.QUEUED] * 3 + [RunStatus.FAILED]
    assert store_driver.run("a").failed_attempts == 4
    assert store_driver.events()[-1] == "run.failed"
    store_driver.audit()


def test_a_warm_agent_keeps_its_session_across_the_backoff(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    start = store_driver.start()
    after = fail(store_driver, start, keep_owner=True)
    assert after.held == (HoldReason.BACKOFF,)
    owner = store_driver.owner()
    assert (owner.parked, owner.token, owner.run_id) == (True, fence_of(start).token, None)
    assert isinstance(store_driver.try_start(store_driver.claim("s1", owner.token))[0], SessionHeld)
    pass_time(store_driver)
    again = started(store_driver.try_start(store_driver.claim("s1", owner.token))[0])
    assert (again.run.id, again.run.attempt) == ("a", 2)
    store_driver.settle(again)
    store_driver.audit()


@pytest.mark.parametrize("wrong", [{"attempt": 2}, {"token": ClaimToken("other")}, {"run_id": RunId("b")}])
def test_wrong_fence_cannot_retry(store_driver: StoreDriver, wrong: dict[str, Any]) -> None:
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    fence = replace(fence_of(store_driver.start()), **wrong)
    before = store_driver.behind.query("SELECT * FROM runs ORDER BY id")
    assert not store_driver.store.attempts.settle([failed(fence)])[0].applied
    assert store_driver.behind.query("SELECT * FROM runs ORDER BY id") == before
    store_driver.audit()


def test_a_retry_is_written_once(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    settlement = failed(fence_of(store_driver.start()))
    assert store_driver.store.attempts.settle([settlement])[0].applied
    assert not store_driver.store.attempts.settle([settlement])[0].applied
    assert store_driver.run("a").failed_attempts == 1
    assert store_driver.events().count("run.retrying") == 1


@pytest.mark.parametrize("order", OrderMode)
def test_settle_outcome_detects_committed_retry(store_driver: StoreDriver, order: OrderMode) -> None:
    store_driver.submit(run_id="a", order_mode=order)
    settlement = failed(fence_of(store_driver.start()))
    before = store_driver.store.attempts.resolve_in_doubt_settle([settlement])[0]
    assert (before.applied, before.status) == (False, RunStatus.RUNNING)
    reply = store_driver.store.attempts.settle([settlement])[0]
    found = store_driver.store.attempts.resolve_in_doubt_settle([settlement])[0]
    assert (found.applied, found.status, found.held) == (True, RunStatus.QUEUED, reply.held)
    assert (found.due is None) is (order is OrderMode.STRICT)
    store_driver.store.runs.cancel(RunId("a"), None, by="somebody")
    later = store_driver.store.attempts.resolve_in_doubt_settle([settlement])[0]
    assert (later.applied, later.due, later.held) == (True, None, ())


def test_cancel_request_prevents_retry(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    start = store_driver.start()
    store_driver.store.runs.cancel(RunId("a"), None, by="somebody")
    after = fail(store_driver, start)
    assert (after.status, after.held) == (RunStatus.FAILED, ())
    assert store_driver.store.sessions.get_session(S1, None).holds == {}
    store_driver.audit()


@pytest.mark.parametrize("reason", [each for each in StopReason if each.is_attempt_timeout])
def test_attempt_timeout_allows_retry(store_driver: StoreDriver, reason: StopReason) -> None:
    store_driver.submit(run_id="a")
    start = store_driver.start()
    store_driver.store.runs.cancel(RunId("a"), None, by="leader", reason=reason)
    after = fail(store_driver, start, status=RunStatus.TIMED_OUT, code=reason.value)
    assert after.status is RunStatus.QUEUED
    run = store_driver.run("a")
    assert (run.cancel_requested_at, run.stop_reason) == (None, None)
    pass_time(store_driver)
    assert store_driver.start().run.cancel_requested_at is None
    store_driver.audit()


def test_no_retry_beyond_the_deadline(store_driver: StoreDriver) -> None:
    """The deadline is checked against the database clock."""
    now = datetime.fromtimestamp(store_driver.store.now(), UTC)
    store_driver.submit(run_id="a", deadline_at=now + MINUTE)
    assert fail(store_driver, store_driver.start(), RetryPlan(MINUTE, 3)).status is RunStatus.FAILED
    store_driver.submit(run_id="b", deadline_at=now + 2 * MINUTE)
    assert fail(store_driver, store_driver.start(), RetryPlan(MINUTE, 3)).status is RunStatus.QUEUED


def test_a_batch_of_ends_and_retries_is_answered_in_order(store_driver: StoreDriver) -> None:
    for name in ("s2", "s3", "s4"):
        store_driver.session(name)
    for name in ("s3", "s1", "s4", "s2"):
        store_driver.submit(name, f"of-{name}")
    fences = [fence_of(store_driver.start(name)) for name in ("s3", "s1", "s4", "s2")]
    fences[2] = replace(fences[2], token=ClaimToken("other"))
    batch = [failed(fences[0]), failed(fences[1], None), failed(fences[2]), failed(fences[3])]
    done = store_driver.store.attempts.settle(batch)
    assert [after.status for after in done] == [RunStatus.QUEUED, RunStatus.FAILED, None, RunStatus.QUEUED]
    assert [after.held for after in done] == [(HoldReason.BACKOFF,), (), (), (HoldReason.BACKOFF,)]
    store_driver.audit()


def test_cancelling_retry_clears_backoff_hold(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    fail(store_driver, store_driver.start())
    other = store_driver.store.runs.cancel(RunId("b"), None, by="somebody")
    assert not other.unheld and store_driver.store.sessions.get_session(S1, None).holds
    store_driver.submit(run_id="c")
    assert store_driver.store.runs.cancel(RunId("a"), None, by="somebody").unheld
    assert store_driver.store.sessions.get_session(S1, None).holds == {}
    assert store_driver.start().run.id == "c"
    store_driver.audit()


def test_backoff_expiry_keeps_other_holds(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    start = store_driver.start()
    store_driver.store.sessions.hold_session(S1, None, HoldReason.PAUSED, until_in=None)
    after = fail(store_driver, start)
    assert (set(after.held), after.until_in) == ({HoldReason.PAUSED, HoldReason.BACKOFF}, None)
    pass_time(store_driver)
    assert store_driver.store.sessions.get_session(S1, None).holds.keys() == {HoldReason.PAUSED}


def test_manual_requeue_clears_backoff(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="old")
    store_driver.settle(store_driver.start(), RunStatus.FAILED)
    store_driver.submit(run_id="a")
    fail(store_driver, store_driver.start())
    store_driver.store.requeues.requeue(RunId("old"), None, by="operator")
    assert store_driver.store.sessions.get_session(S1, None).holds == {}
    assert store_driver.start().run.id == "a"
    store_driver.audit()


def test_manual_requeue_resets_failed_attempts(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a", max_retries=1)
    fail(store_driver, store_driver.start(), RetryPlan(MINUTE, 1))
    pass_time(store_driver)
    assert fail(store_driver, store_driver.start(), RetryPlan(MINUTE, 1)).status is RunStatus.FAILED
    store_driver.store.requeues.requeue(RunId("a"), None, by="operator")
    run = store_driver.run("a")
    assert (run.failed_attempts, run.max_retries) == (0, 1)
    assert run.recovery is not None and run.recovery["total"]["failed_attempts"] == 2
    assert fail(store_driver, store_driver.start(), RetryPlan(MINUTE, 1)).status is RunStatus.QUEUED


def test_recoveries_and_retries_are_counted_separately(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    fail(store_driver, store_driver.start())
    pass_time(store_driver)
    store_driver.start()
    store_driver.recover(store_driver.owner())
    run = store_driver.run("a")
    assert (run.failed_attempts, run.recovery_attempts, run.attempt) == (1, 1, 2)
    assert fail(store_driver, store_driver.start(), RetryPlan(MINUTE, 2)).status is RunStatus.QUEUED
    assert (store_driver.run("a").failed_attempts, store_driver.run("a").recovery_attempts) == (2, 1)


def test_closing_session_waits_for_retry_until_cancelled(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    fail(store_driver, store_driver.start())
    assert store_driver.store.sessions.close_session(S1, None).state is SessionState.CLOSING
    assert store_driver.store.sessions.get_session(S1, None).holds
    store_driver.store.runs.cancel(RunId("a"), None, by="closer")
    session = store_driver.store.sessions.get_session(S1, None)
    assert (session.state, session.holds) == (SessionState.CLOSED, {})


def test_dead_owner_does_not_block_retry(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    fail(store_driver, store_driver.start(), keep_owner=True)
    store_driver.recover(store_driver.owner())
    assert store_driver.store.sessions.get_session(S1, None).holds.keys() == {HoldReason.BACKOFF}
    pass_time(store_driver)
    again = store_driver.start(worker="w.2")
    assert (again.run.attempt, again.run.recovery_attempts, again.run.worker_id) == (2, 0, WorkerId("w.2"))


def test_max_retries_defaults_to_none(store_driver: StoreDriver) -> None:
    assert store_driver.submit(run_id="a").max_retries is None
    assert store_driver.submit(run_id="b", max_retries=0).max_retries == 0
    assert (store_driver.run("a").max_retries, store_driver.run("b").max_retries) == (None, 0)

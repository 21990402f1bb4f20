"""Test cancellation records and cascading to child runs."""

from datetime import timedelta
from typing import Any

import pytest

from oah.adapters.sql.runs import cancellation
from oah.core.model.ids import RunId, SessionId
from oah.core.model.runs.run import OnBusy, RunStatus, StopReason
from oah.core.model.sessions.session import HoldReason
from oah.core.policy.runs.children import ChildBounds
from oah.errors import Unavailable
from oah.ports.store.protocol import CancelResult, RecoveryAction, RetryPlan
from oah.ports.store.runs.steps import RunCaller
from oah.ports.store.sessions.children import ParentAttempt
from tests.support.harnesses.store_driver import StoreDriver, accepted, fence_of

S1 = SessionId("s1")


def last_event(store_driver: StoreDriver) -> dict[str, Any]:
    """Return the type and data of the latest event."""
    event = store_driver.store.events.list_events(S1, after=0, limit=1_000)[-1]
    return {"type": event.type, **event.data}


def test_queued_cancel_records_actor_and_reason(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    found = store_driver.store.runs.cancel(RunId("a"), None, by="me", reason=StopReason.PARENT)
    assert (found.result, found.run.stop_reason) == (CancelResult.REMOVED, StopReason.PARENT)
    assert last_event(store_driver) == {"type": "run.cancelled", "by": "me", "reason": "parent"}
    store_driver.audit()


@pytest.mark.parametrize("end", ["settle", "release"])
def test_active_cancel_records_first_actor_and_reason(store_driver: StoreDriver, end: str) -> None:
    store_driver.submit(run_id="a")
    start = store_driver.start()
    store_driver.store.runs.cancel(RunId("a"), None, by="me")
    store_driver.store.runs.cancel(RunId("a"), None, by="another", reason=StopReason.PARENT)
    if end == "settle":
        store_driver.settle(start, RunStatus.CANCELLED)
    else:
        store_driver.store.attempts.release([fence_of(start)])
    run = store_driver.run("a")
    assert (run.status, run.stop_reason, run.cancel_requested_by) == (RunStatus.CANCELLED, StopReason.CANCEL, "me")
    assert last_event(store_driver) == {"type": "run.cancelled", "by": "me", "reason": "cancel"}
    store_driver.audit()


def test_run_can_complete_despite_cancel_request(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    start = store_driver.start()
    assert store_driver.store.runs.cancel(RunId("a"), None, by="me").result is CancelResult.SIGNALLED
    store_driver.settle(start)
    assert last_event(store_driver) == {"type": "run.completed"}
    assert store_driver.store.runs.cancel(RunId("a"), None, by="me").result is CancelResult.TOO_LATE
    store_driver.audit()


@pytest.mark.parametrize("how", ["cancel", "interrupt", "rollback"])
def test_user_cancel_overrides_attempt_timeout(store_driver: StoreDriver, how: str) -> None:
    """A run is never retried after a cancel returned `signalled`."""
    store_driver.submit(run_id="a")
    start = store_driver.start()
    store_driver.store.runs.cancel(RunId("a"), None, by="leader", reason=StopReason.STEP_TIMEOUT)
    store_driver.store.runs.cancel(RunId("a"), None, by="leader", reason=StopReason.MODEL_TIMEOUT)
    assert store_driver.run("a").stop_reason is StopReason.STEP_TIMEOUT
    if how == "cancel":
        store_driver.store.runs.cancel(RunId("a"), None, by="me")
    else:
        store_driver.submit(run_id="x", on_busy=OnBusy(how), by="me")
    run = store_driver.run("a")
    assert (run.stop_reason, run.cancel_requested_by) == (StopReason(how), "me")
    store_driver.store.runs.cancel(RunId("a"), None, by="leader", reason=StopReason.STEP_TIMEOUT)
    assert store_driver.run("a").stop_reason is StopReason(how)
    plan = RetryPlan(delay=timedelta(hours=1), max_retries=3)
    assert store_driver.settle(start, RunStatus.TIMED_OUT, retry=plan).status is RunStatus.TIMED_OUT
    store_driver.audit()


def test_manual_requeue_clears_cancel_request(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.store.runs.cancel(RunId("a"), None, by="me")
    store_driver.store.requeues.requeue(RunId("a"), None, by="operator")
    run = store_driver.run("a")
    assert (run.status, run.stop_reason, run.cancel_requested_at, run.voided) == (RunStatus.QUEUED, None, None, False)
    store_driver.audit()


def test_cancelling_retry_clears_backoff_hold(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    store_driver.settle(
        store_driver.start(), RunStatus.FAILED, retry=RetryPlan(delay=timedelta(hours=1), max_retries=3)
    )
    assert HoldReason.BACKOFF in store_driver.store.sessions.get_session(S1, None).holds
    assert not store_driver.store.runs.cancel(RunId("b"), None, by="me").unheld
    found = store_driver.store.runs.cancel(RunId("a"), None, by="me")
    assert (found.result, found.unheld) == (CancelResult.REMOVED, True)
    assert store_driver.store.sessions.get_session(S1, None).holds == {}
    store_driver.audit()


# --- children -------------------------------------------------------------------------------------------------------


def create_run_tree(store_driver: StoreDriver) -> None:
    """Start `p` in s1, with an active and a queued child in s2 and a queued grandchild in s3."""
    store_driver.submit(run_id="p")
    store_driver.start("s1")
    for session in ("s2", "s3"):
        store_driver.session(session)
    store_driver.submit("s2", "active", parent_run_id=RunId("p"))
    store_driver.start("s2")
    store_driver.submit("s2", "queued", parent_run_id=RunId("p"))
    store_driver.submit("s3", "grand", parent_run_id=RunId("queued"))
    store_driver.submit("s3", "stranger")


def cascade(store_driver: StoreDriver) -> set[str]:
    """Cancel child runs as the leader does, and return their IDs."""
    parents = store_driver.store.child_runs.list_parents_with_live_children(after=None, limit=100)
    return {reply.run.id for reply in store_driver.store.cancellations.cancel_descendants(parents)}


def test_children_of_a_stopping_run_are_to_be_cancelled(store_driver: StoreDriver) -> None:
    create_run_tree(store_driver)
    assert cascade(store_driver) == set()
    store_driver.store.runs.cancel(RunId("p"), None, by="me")
    assert cascade(store_driver) == {"active", "queued", "grand"}
    assert (
        cascade(store_driver)
        == set()
        == set(store_driver.store.child_runs.list_parents_with_live_children(after=None, limit=9))
    )
    store_driver.audit()


@pytest.mark.parametrize(
    ("reason", "status", "go"),
    [
        (StopReason.CANCEL, RunStatus.CANCELLED, True),
        (StopReason.INTERRUPT, RunStatus.CANCELLED, True),
        (StopReason.ROLLBACK, RunStatus.CANCELLED, True),
        (StopReason.CANCEL, RunStatus.COMPLETED, False),
        (StopReason.STEP_TIMEOUT, RunStatus.TIMED_OUT, False),
    ],
)
def test_cascade_depends_on_parent_outcome(
    store_driver: StoreDriver, reason: StopReason, status: RunStatus, go: bool
) -> None:
    store_driver.submit(run_id="p")
    start = store_driver.start("s1")
    store_driver.session("s2")
    store_driver.submit("s2", "child", parent_run_id=RunId("p"))
    store_driver.store.runs.cancel(RunId("p"), None, by="me", reason=reason)
    store_driver.settle(start, status)
    assert cascade(store_driver) == ({"child"} if go else set())


def test_cancel_cascades_after_recovery(store_driver: StoreDriver) -> None:
    create_run_tree(store_driver)
    store_driver.store.runs.cancel(RunId("p"), None, by="me")
    store_driver.recover(store_driver.owner("s1"), RecoveryAction.REQUEUE)
    assert store_driver.run("p").status is RunStatus.CANCELLED
    assert cascade(store_driver) == {"active", "queued", "grand"}
    store_driver.audit()


def test_cascade_skips_late_and_requeued_children(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="p")
    store_driver.session("s2")
    store_driver.submit("s2", "child", parent_run_id=RunId("p"))
    store_driver.store.runs.cancel(RunId("p"), None, by="me")
    store_driver.submit("s2", "late", parent_run_id=RunId("p"))
    assert cascade(store_driver) == {"child"}
    store_driver.store.runs.cancel(RunId("child"), None, by="me", reason=StopReason.PARENT)
    store_driver.store.requeues.requeue(RunId("child"), None, by="operator")
    assert cascade(store_driver) == set()


@pytest.mark.parametrize("then", ["released", "recovered", "retried"])
def test_requeued_child_stays_exempt_across_attempts(store_driver: StoreDriver, then: str) -> None:
    store_driver.submit(run_id="p")
    store_driver.session("s2")
    store_driver.submit("s2", "child", parent_run_id=RunId("p"))
    store_driver.store.runs.cancel(RunId("p"), None, by="me")
    store_driver.store.runs.cancel(RunId("child"), None, by="me", reason=StopReason.PARENT)
    store_driver.store.requeues.requeue(RunId("child"), None, by="operator")
    start = store_driver.start("s2")
    if then == "released":
        assert store_driver.store.attempts.release([fence_of(start)])[0].applied
    elif then == "recovered":
        assert store_driver.recover(store_driver.owner("s2")).applied
    else:
        assert store_driver.settle(start, RunStatus.FAILED, retry=RetryPlan(timedelta(0), max_retries=1)).applied
    assert (store_driver.run("child").status, cascade(store_driver)) == (RunStatus.QUEUED, set())


def test_cascade_includes_child_requeued_before_cancel(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="p")
    store_driver.session("s2")
    store_driver.submit("s2", "child", parent_run_id=RunId("p"))
    store_driver.store.runs.cancel(RunId("child"), None, by="me")
    store_driver.store.requeues.requeue(RunId("child"), None, by="operator")
    store_driver.store.runs.cancel(RunId("p"), None, by="me")
    assert cascade(store_driver) == {"child"}


def test_parents_come_in_pages(store_driver: StoreDriver) -> None:
    store_driver.session("s2")
    for n in range(5):
        store_driver.submit(run_id=f"p{n}")
        store_driver.submit("s2", f"c{n}", parent_run_id=RunId(f"p{n}"))
        store_driver.submit("s2", f"d{n}", parent_run_id=RunId(f"p{n}"))
    first = store_driver.store.child_runs.list_parents_with_live_children(after=None, limit=3)
    assert first == ["p0", "p1", "p2"]
    assert store_driver.store.child_runs.list_parents_with_live_children(after=first[-1], limit=3) == ["p3", "p4"]
    assert store_driver.store.cancellations.cancel_descendants([]) == []


BULK_STOPS = {
    "runs": lambda store: store.cancellations.cancel_runs(["p", "next", "missing"], None, by="me"),
    "session": lambda store: store.cancellations.cancel_session(S1, by="me"),
}


@pytest.mark.parametrize("stop", BULK_STOPS.values(), ids=BULK_STOPS)
def test_bulk_stop_takes_effect_completely_or_not_at_all(store_driver, monkeypatch, stop):
    create_run_tree(store_driver)
    store_driver.submit(run_id="next")
    expected = {"p": "signalled", "active": "signalled", "next": "removed", "queued": "removed", "grand": "removed"}
    cancel = cancellation.cancel_locked_runs

    def fail_at_grandchild(transaction, targets, **options):
        if any(run.id == "grand" for run in targets):
            raise Unavailable("connection lost")
        return cancel(transaction, targets, **options)

    with monkeypatch.context() as patch:
        patch.setattr(cancellation, "cancel_locked_runs", fail_at_grandchild)
        with pytest.raises(Unavailable):
            stop(store_driver.store)
    assert {store_driver.run(run_id).cancel_requested_at for run_id in expected} == {None}
    assert store_driver.store.sessions.get_session(S1, None).state == "open"

    assert {reply.run.id: reply.result for reply in stop(store_driver.store)} == expected
    assert store_driver.run("stranger").status is RunStatus.QUEUED
    store_driver.audit()


def test_bulk_stop_includes_child_submitted_before_sessions_are_locked(store_driver, monkeypatch):
    create_run_tree(store_driver)
    monkeypatch.setattr(cancellation, "_find_tree_sessions", lambda *_: {S1})
    replies = store_driver.store.cancellations.cancel_runs(["p"], None, by="me")
    assert [reply.run.id for reply in replies] == ["p", "active", "queued", "grand"]
    store_driver.audit()


@pytest.mark.parametrize("by_leader", [False, True])
@pytest.mark.parametrize("status", [RunStatus.COMPLETED, RunStatus.FAILED])
def test_cancel_reaches_the_descendants_of_a_finished_child(store_driver, status, by_leader):
    store_driver.submit(run_id="p")
    store_driver.start()
    store_driver.submit(store_driver.session("s2"), "child", parent_run_id=RunId("p"))
    store_driver.submit(store_driver.session("s3"), "grand", parent_run_id=RunId("child"))
    store_driver.settle(store_driver.start("s2"), status)
    assert cascade(store_driver) == set()
    if by_leader:
        store_driver.store.runs.cancel(RunId("p"), None, by="me")
        cascade(store_driver)
    else:
        store_driver.store.cancellations.cancel_runs(["p"], None, by="me")
    grand = store_driver.run("grand")
    assert (grand.status, grand.stop_reason, grand.cancel_requested_by) == ("cancelled", "parent", "me")
    store_driver.audit()


@pytest.mark.parametrize("is_finished", [False, True])
def test_requeued_parent_gets_a_new_child_only_in_place_of_a_cancelled_one(store_driver, is_finished):
    def submit_child(started):
        fence = fence_of(started)
        parent = ParentAttempt(fence.session_id, fence.run_id, fence.attempt, fence.token, ChildBounds())
        new = store_driver.new("s2", parent_run_id="p", parent=parent, idempotency_key="k", request_hash="h")
        return accepted(store_driver.send(new)[0]).run.id

    store_driver.session("s2")
    store_driver.submit(run_id="p")
    started = store_driver.start()
    first = submit_child(started)
    if is_finished:
        store_driver.settle(store_driver.start("s2"))
    store_driver.store.cancellations.cancel_runs(["p"], None, by="me")
    store_driver.settle(started, RunStatus.CANCELLED)
    store_driver.store.requeues.requeue(RunId("p"), None, by="operator")
    started = store_driver.start()
    second = submit_child(started)
    assert (second == first) == is_finished
    store_driver.store.runs.cancel(second, None, by="the parent")
    assert submit_child(started) == second
    store_driver.audit()


def test_run_that_waits_for_its_children_is_recovered_like_a_running_one(store_driver):
    create_run_tree(store_driver)
    fence = store_driver.store.steps.get_active_fence(RunId("p"))
    store_driver.store.steps.wait_run(RunCaller(fence.run_id, fence=fence), "children", timeout=None, children=True)
    assert (store_driver.run("p").status, store_driver.owner("s1").awaits_agents) == ("waiting_tool", True)

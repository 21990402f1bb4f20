"""Test cancellation records and cascading to child runs."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

from oah.core.model.ids import RunId, SessionId
from oah.core.model.run import OnBusy, RunStatus, StopReason
from oah.core.model.session import HoldReason
from oah.ports.store.protocol import CancelResult, RecoveryAction, RetryPlan
from tests.support.store_driver import StoreDriver, fence_of

S1 = SessionId("s1")


def last_event(clerk: StoreDriver) -> dict[str, Any]:
    """Return the type and data of the latest event."""
    event = clerk.store.events.list_events(S1, after=0, limit=1_000)[-1]
    return {"type": event.type, **event.data}


def test_queued_cancel_records_actor_and_reason(clerk: StoreDriver) -> None:
    clerk.submit(run_id="a")
    found = clerk.store.runs.cancel(RunId("a"), None, by="me", reason=StopReason.PARENT)
    assert (found.result, found.run.stop_reason) == (CancelResult.REMOVED, StopReason.PARENT)
    assert last_event(clerk) == {"type": "run.cancelled", "by": "me", "reason": "parent"}
    clerk.audit()


@pytest.mark.parametrize("end", ["settle", "release"])
def test_active_cancel_records_first_actor_and_reason(clerk: StoreDriver, end: str) -> None:
    clerk.submit(run_id="a")
    start = clerk.start()
    clerk.store.runs.cancel(RunId("a"), None, by="me")
    clerk.store.runs.cancel(RunId("a"), None, by="another", reason=StopReason.PARENT)
    if end == "settle":
        clerk.settle(start, RunStatus.CANCELLED)
    else:
        clerk.store.attempts.release([fence_of(start)])
    run = clerk.run("a")
    assert (run.status, run.stop_reason, run.cancel_requested_by) == (RunStatus.CANCELLED, StopReason.CANCEL, "me")
    assert last_event(clerk) == {"type": "run.cancelled", "by": "me", "reason": "cancel"}
    clerk.audit()


def test_run_can_complete_despite_cancel_request(clerk: StoreDriver) -> None:
    clerk.submit(run_id="a")
    start = clerk.start()
    assert clerk.store.runs.cancel(RunId("a"), None, by="me").result is CancelResult.SIGNALLED
    clerk.settle(start)
    assert last_event(clerk) == {"type": "run.completed"}
    assert clerk.store.runs.cancel(RunId("a"), None, by="me").result is CancelResult.TOO_LATE
    clerk.audit()


@pytest.mark.parametrize("how", ["cancel", "interrupt", "rollback"])
def test_user_cancel_overrides_attempt_timeout(clerk: StoreDriver, how: str) -> None:
    """A run is never retried after a cancel returned `signalled`."""
    clerk.submit(run_id="a")
    start = clerk.start()
    clerk.store.runs.cancel(RunId("a"), None, by="leader", reason=StopReason.STEP_TIMEOUT)
    clerk.store.runs.cancel(RunId("a"), None, by="leader", reason=StopReason.MODEL_TIMEOUT)
    assert clerk.run("a").stop_reason is StopReason.STEP_TIMEOUT
    if how == "cancel":
        clerk.store.runs.cancel(RunId("a"), None, by="me")
    else:
        clerk.submit(run_id="x", on_busy=OnBusy(how), by="me")
    run = clerk.run("a")
    assert (run.stop_reason, run.cancel_requested_by) == (StopReason(how), "me")
    clerk.store.runs.cancel(RunId("a"), None, by="leader", reason=StopReason.STEP_TIMEOUT)
    assert clerk.run("a").stop_reason is StopReason(how)
    plan = RetryPlan(delay=timedelta(hours=1), max_retries=3)
    assert clerk.settle(start, RunStatus.TIMED_OUT, retry=plan).status is RunStatus.TIMED_OUT
    clerk.audit()


def test_manual_requeue_clears_cancel_request(clerk: StoreDriver) -> None:
    clerk.submit(run_id="a")
    clerk.store.runs.cancel(RunId("a"), None, by="me")
    clerk.store.requeues.requeue(RunId("a"), None, by="operator")
    run = clerk.run("a")
    assert (run.status, run.stop_reason, run.cancel_requested_at, run.voided) == (RunStatus.QUEUED, None, None, False)
    clerk.audit()


def test_cancelling_retry_clears_backoff_hold(clerk: StoreDriver) -> None:
    clerk.submit(run_id="a")
    clerk.submit(run_id="b")
    clerk.settle(clerk.start(), RunStatus.FAILED, retry=RetryPlan(delay=timedelta(hours=1), max_retries=3))
    assert HoldReason.BACKOFF in clerk.store.sessions.get_session(S1, None).holds
    assert not clerk.store.runs.cancel(RunId("b"), None, by="me").unheld
    found = clerk.store.runs.cancel(RunId("a"), None, by="me")
    assert (found.result, found.unheld) == (CancelResult.REMOVED, True)
    assert clerk.store.sessions.get_session(S1, None).holds == {}
    clerk.audit()


# --- children -------------------------------------------------------------------------------------------------------


def create_run_tree(clerk: StoreDriver) -> None:
    """Start `p` in s1, with an active and a queued child in s2 and a queued grandchild in s3."""
    clerk.submit(run_id="p")
    clerk.start("s1")
    for session in ("s2", "s3"):
        clerk.session(session)
    clerk.submit("s2", "active", parent_run_id=RunId("p"))
    clerk.start("s2")
    clerk.submit("s2", "queued", parent_run_id=RunId("p"))
    clerk.submit("s3", "grand", parent_run_id=RunId("queued"))
    clerk.submit("s3", "stranger")


def to_cancel(clerk: StoreDriver) -> set[str]:
    """Return the child runs that the leader would cancel."""
    parents = clerk.store.child_runs.list_parents_with_live_children(after=None, limit=100)
    return {child.run_id for child in clerk.store.child_runs.list_children_to_cancel(parents, limit=100)}


def test_children_of_a_stopping_run_are_to_be_cancelled(clerk: StoreDriver) -> None:
    create_run_tree(clerk)
    assert to_cancel(clerk) == set()
    clerk.store.runs.cancel(RunId("p"), None, by="me")
    assert to_cancel(clerk) == {"active", "queued"}
    clerk.store.runs.cancel(RunId("queued"), None, by="me", reason=StopReason.PARENT)
    assert to_cancel(clerk) == {"active", "grand"}
    clerk.store.runs.cancel(RunId("active"), None, by="me", reason=StopReason.PARENT)
    clerk.store.runs.cancel(RunId("grand"), None, by="me", reason=StopReason.PARENT)
    assert to_cancel(clerk) == set() == set(clerk.store.child_runs.list_parents_with_live_children(after=None, limit=9))
    clerk.audit()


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
def test_cascade_depends_on_parent_outcome(clerk: StoreDriver, reason: StopReason, status: RunStatus, go: bool) -> None:
    clerk.submit(run_id="p")
    start = clerk.start("s1")
    clerk.session("s2")
    clerk.submit("s2", "child", parent_run_id=RunId("p"))
    clerk.store.runs.cancel(RunId("p"), None, by="me", reason=reason)
    clerk.settle(start, status)
    assert to_cancel(clerk) == ({"child"} if go else set())


def test_cancel_cascades_after_recovery(clerk: StoreDriver) -> None:
    create_run_tree(clerk)
    clerk.store.runs.cancel(RunId("p"), None, by="me")
    clerk.recover(clerk.owner("s1"), RecoveryAction.REQUEUE)
    assert clerk.run("p").status is RunStatus.CANCELLED
    assert to_cancel(clerk) == {"active", "queued"}
    clerk.audit()


def test_cascade_skips_late_and_requeued_children(clerk: StoreDriver) -> None:
    clerk.submit(run_id="p")
    clerk.session("s2")
    clerk.submit("s2", "child", parent_run_id=RunId("p"))
    clerk.store.runs.cancel(RunId("p"), None, by="me")
    clerk.submit("s2", "late", parent_run_id=RunId("p"))
    assert to_cancel(clerk) == {"child"}
    clerk.store.runs.cancel(RunId("child"), None, by="me", reason=StopReason.PARENT)
    clerk.store.requeues.requeue(RunId("child"), None, by="operator")
    assert to_cancel(clerk) == set()


@pytest.mark.parametrize("then", ["released", "recovered", "retried"])
def test_requeued_child_stays_exempt_across_attempts(clerk: StoreDriver, then: str) -> None:
    clerk.submit(run_id="p")
    clerk.session("s2")
    clerk.submit("s2", "child", parent_run_id=RunId("p"))
    clerk.store.runs.cancel(RunId("p"), None, by="me")
    clerk.store.runs.cancel(RunId("child"), None, by="me", reason=StopReason.PARENT)
    clerk.store.requeues.requeue(RunId("child"), None, by="operator")
    start = clerk.start("s2")
    if then == "released":
        assert clerk.store.attempts.release([fence_of(start)])[0].applied
    elif then == "recovered":
        assert clerk.recover(clerk.owner("s2")).applied
    else:
        assert clerk.settle(start, RunStatus.FAILED, retry=RetryPlan(timedelta(0), max_retries=1)).applied
    assert (clerk.run("child").status, to_cancel(clerk)) == (RunStatus.QUEUED, set())


def test_cascade_includes_child_requeued_before_cancel(clerk: StoreDriver) -> None:
    clerk.submit(run_id="p")
    clerk.session("s2")
    clerk.submit("s2", "child", parent_run_id=RunId("p"))
    clerk.store.runs.cancel(RunId("child"), None, by="me")
    clerk.store.requeues.requeue(RunId("child"), None, by="operator")
    clerk.store.runs.cancel(RunId("p"), None, by="me")
    assert to_cancel(clerk) == {"child"}


def test_parents_come_in_pages(clerk: StoreDriver) -> None:
    clerk.session("s2")
    for n in range(5):
        clerk.submit(run_id=f"p{n}")
        clerk.submit("s2", f"c{n}", parent_run_id=RunId(f"p{n}"))
        clerk.submit("s2", f"d{n}", parent_run_id=RunId(f"p{n}"))
    first = clerk.store.child_runs.list_parents_with_live_children(after=None, limit=3)
    assert first == ["p0", "p1", "p2"]
    assert clerk.store.child_runs.list_parents_with_live_children(after=first[-1], limit=3) == ["p3", "p4"]
    assert clerk.store.child_runs.list_children_to_cancel([], limit=3) == []

"""Test fencing and results of settle, release and output."""

from dataclasses import replace
from datetime import timedelta

import pytest

from oah.core.model.ids import ClaimToken, RunId, SessionId, WorkerId
from oah.core.model.runs.run import Outcome, ReadyClass, RunClass, RunError, RunStatus
from oah.core.model.sessions.session import HoldReason, SessionState
from oah.errors import InvalidRequest
from oah.ports.store.protocol import OutputChunk, RecoveryAction, RunFence, Settlement
from tests.support.harnesses.store_driver import StoreDriver, fence_of


def test_settle_stores_full_outcome(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    start = store_driver.start()
    outcome = Outcome(
        RunStatus.FAILED,
        "said \0 this \udcff",
        result_blob="blob-1",
        exit_code=3,
        error=RunError("agent_failed", "because \0"),
        recording_blob="rec-1",
        agent="warm",
    )
    after = store_driver.store.attempts.settle([Settlement(fence_of(start), outcome)])[0]
    assert (after.applied, after.status, after.waiting, after.event_number) == (True, RunStatus.FAILED, None, 3)
    run = store_driver.run("a")
    assert run.result is not None and run.result.startswith("said \ufffd this ") and "\ufffd" in run.result[-3:]
    assert (run.result_blob, run.exit_code, run.error) == ("blob-1", 3, RunError("agent_failed", "because \ufffd"))
    assert (run.failed_attempts, run.worker_id, run.claim_token) == (1, None, None)
    assert run.ended_at is not None and run.heartbeat_at is None
    (attempt,) = store_driver.store.runs.list_attempts(RunId("a"))
    assert (attempt.agent, attempt.recording_blob, attempt.outcome) == ("warm", "rec-1", "failed")
    assert store_driver.events()[-1] == "run.failed"
    assert store_driver.store.owners.get_owners([SessionId("s1")]) == []
    store_driver.audit()


def test_event_flags_truncated_output(store_driver: StoreDriver) -> None:
    replies = []
    for cut in (True, False):
        store_driver.submit()
        fence = fence_of(store_driver.start())
        store_driver.store.attempts.settle([Settlement(fence, Outcome(RunStatus.COMPLETED, "the end", output_cut=cut))])
        replies.append(store_driver.store.events.list_events(fence.session_id, after=0, limit=100)[-1].data)
    assert replies == [{"output_cut": True}, {}]


@pytest.mark.parametrize(
    "wrong",
    [{"attempt": 2}, {"attempt": 0}, {"token": ClaimToken("other")}, {"run_id": RunId("b")}, {"session_id": "s2"}],
)
def test_a_wrong_fence_changes_nothing(store_driver: StoreDriver, wrong: dict[str, object]) -> None:
    store_driver.session("s2")
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    start = store_driver.start()
    fence = replace(fence_of(start), **wrong)  # type: ignore[arg-type]
    rows = "SELECT * FROM runs ORDER BY id"
    before = store_driver.behind.query(rows)
    assert not store_driver.settle(fence).applied
    assert not store_driver.store.attempts.release([fence])[0].applied
    assert store_driver.store.agent_steps.record([OutputChunk(fence, "x")]) == {}
    assert store_driver.behind.query(rows) == before
    assert store_driver.events() == ["run.queued", "run.queued", "run.started"]
    store_driver.audit()


def test_fence_rejects_writes_between_attempts(store_driver: StoreDriver) -> None:
    """A stalled worker cannot write after its run was recovered, even before the next attempt starts."""
    store_driver.submit(run_id="a")
    late = fence_of(store_driver.start())
    store_driver.recover(store_driver.owner())
    assert store_driver.run("a").attempt == late.attempt, "the token must be checked as well as the attempt"
    for _ in range(2):
        assert not store_driver.settle(late).applied
        assert not store_driver.store.attempts.release([late])[0].applied
        assert store_driver.store.agent_steps.record([OutputChunk(late, "late")]) == {}
        assert (
            store_driver.store.attempts.mark(
                WorkerId("w.1"), [(SessionId("s1"), late.token)], timeout=timedelta(5)
            ).confirmed
            == set()
        )
        if store_driver.run("a").status is RunStatus.QUEUED:
            store_driver.start(worker="w.2")
    assert "run.output" not in store_driver.events()
    store_driver.audit()


@pytest.mark.parametrize("end", ["settle", "release", "requeue"])
def test_ended_attempt_cannot_write(store_driver: StoreDriver, end: str) -> None:
    store_driver.submit(run_id="a")
    fence = fence_of(store_driver.start())
    if end == "release":
        store_driver.store.attempts.release([fence])
    else:
        store_driver.settle(fence)
    if end == "requeue":
        store_driver.store.requeues.requeue(RunId("a"), None, by="operator")
    assert not store_driver.settle(fence).applied
    assert not store_driver.store.attempts.release([fence])[0].applied
    assert store_driver.store.agent_steps.record([OutputChunk(fence, "late")]) == {}
    store_driver.audit()


def test_settle_returns_the_highest_waiting_class(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="first")
    start = store_driver.start()
    store_driver.submit(run_class=RunClass.BACKGROUND)
    store_driver.submit(run_class=RunClass.INTERACTIVE, delay=timedelta(hours=1))
    assert store_driver.settle(start).waiting is ReadyClass.BACKGROUND
    background = store_driver.start()
    store_driver.submit(run_class=RunClass.BACKGROUND)
    store_driver.submit(run_class=RunClass.SUBAGENT)
    assert store_driver.settle(background).waiting is ReadyClass.SUBAGENT
    second = store_driver.start()
    store_driver.submit(run_class=RunClass.INTERACTIVE)
    assert store_driver.settle(second).waiting is ReadyClass.INTERACTIVE


def test_a_session_is_suspect_only_by_its_first_eligible_run(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    store_driver.start()
    after = store_driver.recover(store_driver.owner(), suspect=True)
    assert after.waiting is ReadyClass.SUSPECT
    poisoned = store_driver.start()
    assert store_driver.settle(poisoned).waiting is ReadyClass.INTERACTIVE


def test_kept_owner_is_parked_until_dropped(store_driver: StoreDriver) -> None:
    store_driver.submit()
    start = store_driver.start()
    store_driver.settle(start, keep=True)
    owner = store_driver.owner()
    assert owner.parked and owner.run_id is None
    other = (SessionId("s1"), ClaimToken("other"))
    claim = (SessionId("s1"), owner.token)
    assert [a.applied for a in store_driver.store.attempts.drop_owner(WorkerId("w.1"), [other])] == [False]
    assert [a.applied for a in store_driver.store.attempts.drop_owner(WorkerId("w.2"), [claim])] == [False]
    store_driver.submit()
    assert [(a.applied, a.waiting) for a in store_driver.store.attempts.drop_owner(WorkerId("w.1"), [claim])] == [
        (True, ReadyClass.INTERACTIVE)
    ]
    assert store_driver.store.owners.get_owners([SessionId("s1")]) == []
    store_driver.audit()


def test_owner_with_active_run_is_not_dropped(store_driver: StoreDriver) -> None:
    store_driver.submit()
    start = store_driver.start()
    claim = (SessionId("s1"), fence_of(start).token)
    assert not store_driver.store.attempts.drop_owner(WorkerId("w.1"), [claim])[0].applied
    store_driver.audit()


def test_release_keeps_position_and_counters(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    start = store_driver.start()
    after = store_driver.store.attempts.release([fence_of(start)])[0]
    assert (after.applied, after.status, after.waiting) == (True, RunStatus.QUEUED, ReadyClass.INTERACTIVE)
    run = store_driver.run("a")
    assert (run.position, run.recovery_attempts, run.failed_attempts, run.started_at) == (1, 0, 0, None)
    assert store_driver.events()[-1] == "run.released"
    assert store_driver.start().run.id == "a"
    store_driver.audit()


def test_release_applies_pending_cancel(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    start = store_driver.start()
    store_driver.store.runs.cancel(RunId("a"), None, by="someone")
    after = store_driver.store.attempts.release([fence_of(start)])[0]
    assert (after.status, after.waiting) == (RunStatus.CANCELLED, None)
    assert store_driver.run("a").status is RunStatus.CANCELLED
    assert store_driver.events()[-1] == "run.cancelled"
    store_driver.audit()


def test_refused_settle_does_not_fail_batch(store_driver: StoreDriver) -> None:
    for name in ("s2", "s3"):
        store_driver.session(name)
        store_driver.submit(name)
    store_driver.submit()
    fences = [fence_of(store_driver.start(name)) for name in ("s3", "s1", "s2")]
    fences[1] = replace(fences[1], token=ClaimToken("other"))
    done = store_driver.store.attempts.settle([Settlement(fence, Outcome(RunStatus.COMPLETED)) for fence in fences])
    assert [after.applied for after in done] == [True, False, True]
    store_driver.audit()


def test_a_settle_may_hold_the_session(store_driver: StoreDriver) -> None:
    store_driver.submit()
    store_driver.submit()
    after = store_driver.settle(store_driver.start(), RunStatus.FAILED, hold=HoldReason.UNKILLABLE)
    assert after.held == (HoldReason.UNKILLABLE,) and after.until_in is None
    assert after.waiting is ReadyClass.INTERACTIVE
    session = store_driver.store.sessions.get_session(SessionId("s1"), None)
    assert session.holds == {HoldReason.UNKILLABLE: None}


def test_out_of_range_exit_code_is_dropped(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    outcome = Outcome(RunStatus.FAILED, "x", exit_code=2**40)
    assert store_driver.store.attempts.settle([Settlement(fence_of(store_driver.start()), outcome)])[0].applied
    assert store_driver.run("a").exit_code is None


def test_a_run_ends_only_in_a_terminal_state(store_driver: StoreDriver) -> None:
    store_driver.submit()
    with pytest.raises(InvalidRequest):
        store_driver.settle(store_driver.start(), RunStatus.QUEUED)


def test_output_is_numbered_in_order_without_gaps(store_driver: StoreDriver) -> None:
    store_driver.session("s2")
    store_driver.submit()
    store_driver.submit("s2")
    one, two = fence_of(store_driver.start()), fence_of(store_driver.start("s2"))
    wrong = replace(one, attempt=9)
    chunks = [OutputChunk(f, t) for f, t in ((one, "a"), (two, "b\0"), (wrong, "x"), (one, "c"), (two, "d"))]
    assert store_driver.store.agent_steps.record(chunks) == {"s1": 4, "s2": 4}
    texts = [event.data["text"] for event in store_driver.store.events.list_events(SessionId("s2"), after=2, limit=9)]
    assert texts == ["b\ufffd", "d"]
    assert store_driver.store.agent_steps.record([]) == {}
    store_driver.audit()


def test_a_closing_session_closes_with_its_last_run(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    store_driver.submit(run_id="b")
    assert store_driver.store.sessions.close_session(SessionId("s1"), None).state is SessionState.CLOSING
    store_driver.settle(store_driver.start())
    assert store_driver.store.sessions.get_session(SessionId("s1"), None).state is SessionState.CLOSING
    store_driver.settle(store_driver.start())
    closed = store_driver.store.sessions.get_session(SessionId("s1"), None)
    assert closed.state is SessionState.CLOSED and closed.closed_at is not None


def test_settle_outcome_reports_committed_state(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    fence = fence_of(store_driver.start())
    settlement = Settlement(fence, Outcome(RunStatus.COMPLETED))
    before = store_driver.store.attempts.resolve_in_doubt_settle([settlement])[0]
    assert (before.applied, before.status) == (False, RunStatus.RUNNING)
    store_driver.store.attempts.settle([settlement])
    assert store_driver.store.attempts.resolve_in_doubt_settle([settlement])[0].applied
    other = Settlement(fence, Outcome(RunStatus.FAILED))
    assert not store_driver.store.attempts.resolve_in_doubt_settle([other])[0].applied
    nothing = Settlement(RunFence(SessionId("s1"), RunId("x"), 1, fence.token), Outcome(RunStatus.FAILED))
    assert not store_driver.store.attempts.resolve_in_doubt_settle([nothing])[0].applied
    assert store_driver.store.attempts.resolve_in_doubt_settle([]) == []


def test_settle_outcome_ignores_failure_by_recovery(store_driver: StoreDriver) -> None:
    """Recovery failed the run, so the worker's settle with the same status was not applied."""
    store_driver.submit(run_id="a")
    fence = fence_of(store_driver.start())
    store_driver.recover(store_driver.owner(), RecoveryAction.FAIL)
    settlement = Settlement(fence, Outcome(RunStatus.FAILED))
    assert not store_driver.store.attempts.resolve_in_doubt_settle([settlement])[0].applied

"""Test timeouts of queued runs and steps, and fenced reports from inside a run."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from oah.core.model.ids import ClaimToken, RunId, SessionId, WorkerId, WorkspaceId
from oah.core.model.runs.run import RunStatus, StopReason
from oah.core.model.runs.timeout import TimeoutReason
from oah.core.model.sessions.session import SessionState
from oah.errors import Conflict, LimitReached, NotFound
from oah.ports.store.fleet.commands import InputDelivery
from oah.ports.store.runs import steps
from oah.ports.store.runs.steps import NewStep, RunCaller, StepKind, StepOutcome
from tests.support import eventually
from tests.support.harnesses.store_driver import StoreDriver, fence_of

SHORT, HOUR = timedelta(milliseconds=1), timedelta(hours=1)
S1 = SessionId("s1")


def past() -> datetime:
    return datetime.now(UTC) - HOUR


def expired(store_driver: StoreDriver, limit: int = 100) -> dict[str, str]:
    return {each.run.id: each.reason.value for each in store_driver.store.timeouts.expire_queued(limit=limit)}


def test_queued_runs_expire_by_start_timeout_or_deadline(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="waits", start_timeout=HOUR, deadline_at=datetime.now(UTC) + HOUR)
    store_driver.submit(run_id="late", start_timeout=SHORT)
    store_driver.submit(run_id="over", deadline_at=past())
    store_driver.submit(run_id="both", start_timeout=SHORT, deadline_at=past())
    store_driver.submit(run_id="delayed", start_timeout=SHORT, delay=HOUR)
    store_driver.submit(run_id="delayed-over", delay=HOUR, deadline_at=past())
    found: dict[str, str] = {}
    eventually(lambda: found.update(expired(store_driver)) or len(found) >= 4)
    assert found == {
        "late": "start_timeout",
        "over": "deadline_exceeded",
        "both": "deadline_exceeded",
        "delayed-over": "deadline_exceeded",
    }
    late = store_driver.run("late")
    assert (late.status, late.error) == (RunStatus.TIMED_OUT, TimeoutReason.START.error)
    event = store_driver.store.events.list_events(S1, after=0, limit=100, run_id=RunId("late"))[-1]
    assert (event.type, event.data["error"]["code"]) == ("run.timed_out", "start_timeout")
    assert expired(store_driver) == {}
    assert store_driver.start().run.id == "waits"
    store_driver.audit()


def test_many_expired_runs_are_committed_in_short_transactions(store_driver: StoreDriver) -> None:
    store_driver.send(*(store_driver.new(deadline_at=past()) for _ in range(60)))
    committed = []

    def count_committed() -> bool:
        committed.append(sum(event == "run.timed_out" for event in store_driver.events()))
        return True

    assert len(store_driver.store.timeouts.expire_queued(limit=500, should_continue=count_committed)) == 60
    assert committed == [25, 50]


def test_expiry_batch_is_bounded_and_reports_session_state(store_driver: StoreDriver) -> None:
    for number in range(5):
        store_driver.submit(run_id=f"r{number}", deadline_at=past())
    first = store_driver.store.timeouts.expire_queued(limit=2)
    assert len(first) == 2
    assert first[-1].after.waiting is not None
    rest = [*store_driver.store.timeouts.expire_queued(limit=2), *store_driver.store.timeouts.expire_queued(limit=2)]
    assert len(rest) == 3
    assert rest[-1].after.waiting is None
    store_driver.audit()


def test_the_start_time_out_is_for_the_first_start_only(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a", start_timeout=timedelta(seconds=0.3))
    store_driver.store.attempts.release([fence_of(store_driver.start())])

    def walked() -> bool:
        assert expired(store_driver) == {}
        return store_driver.run("a").start_by is None

    eventually(walked, description="the pass has seen that it had begun before")
    assert store_driver.run("a").status is RunStatus.QUEUED


def test_deadline_applies_after_release(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a", deadline_at=datetime.now(UTC) + timedelta(seconds=0.4))
    store_driver.store.attempts.release([fence_of(store_driver.start())])
    eventually(lambda: expired(store_driver) == {"a": "deadline_exceeded"})


def test_queue_expiry_skips_active_runs(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a", deadline_at=past(), start_timeout=SHORT)
    store_driver.start()
    assert expired(store_driver) == {}


def test_the_last_run_of_a_closing_session_closes_it(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a", deadline_at=past())
    store_driver.store.sessions.close_session(S1, None)
    assert expired(store_driver) == {"a": "deadline_exceeded"}
    assert store_driver.store.sessions.get_session(S1, None).state is SessionState.CLOSED


# --- inside a run ----------------------------------------------------------------------------------------------------


@pytest.fixture
def inside(store_driver: StoreDriver) -> RunCaller:
    """Start a run and return its agent's caller identity."""
    store_driver.submit(run_id="a", step_timeout=HOUR)
    return RunCaller(RunId("a"), fence=fence_of(store_driver.start()), by="agent")


def run_operations(store_driver: StoreDriver, inside: RunCaller) -> dict[str, Any]:
    """Return the operations available inside a run, by name."""
    store = store_driver.store
    return {
        "begin": lambda: store.steps.begin_step(inside, NewStep(StepKind.TOOL, "bash")),
        "end": lambda: store.steps.end_step(inside, 1, StepOutcome.COMPLETED, {}),
        "progress": lambda: store.steps.record_progress(inside, {"percent": 5}),
        "wait": lambda: store.steps.wait_run(inside, "a person", timeout=None),
        "resume": lambda: store.steps.resume_run(inside),
    }


ALL = ("begin", "end", "progress", "wait", "resume")


def test_a_step_begins_and_ends_once(store_driver: StoreDriver, inside: RunCaller) -> None:
    step = store_driver.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "bash", data={"command": "make"}))
    assert (step.number, step.attempt, step.kind, step.name, step.ended_at) == (1, 1, "tool", "bash", None)
    assert step.deadline_at is not None and step.deadline_at - step.at >= HOUR - timedelta(seconds=1)
    ended = store_driver.store.steps.end_step(inside, 1, StepOutcome.FAILED, {"exit_code": 2})
    assert (ended.outcome, ended.data) == ("failed", {"command": "make", "exit_code": 2})
    assert store_driver.store.steps.end_step(inside, 1, StepOutcome.COMPLETED, {"exit_code": 0}) == ended, (
        "the first outcome is kept"
    )
    assert store_driver.store.runs.list_steps(RunId("a")) == [ended]
    own = store_driver.store.steps.begin_step(inside, NewStep(StepKind.MODEL, "call", timeout=timedelta(seconds=5)))
    assert own.deadline_at is not None and own.deadline_at - own.at <= timedelta(seconds=5.5)
    with pytest.raises(NotFound):
        store_driver.store.steps.end_step(inside, 3, StepOutcome.COMPLETED, {})


@pytest.mark.parametrize("act", ALL)
@pytest.mark.parametrize("end", ["settle", "release", "recover"])
def test_ended_attempt_cannot_report(store_driver: StoreDriver, inside: RunCaller, act: str, end: str) -> None:
    assert inside.fence is not None
    store_driver.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "bash"))
    assert store_driver.store.steps.get_active_fences([RunId("a"), RunId("none")]) == {RunId("a"): inside.fence}
    if end == "settle":
        store_driver.settle(inside.fence)
    elif end == "release":
        store_driver.store.attempts.release([inside.fence])
    else:
        store_driver.recover(store_driver.owner())
    assert store_driver.store.steps.get_active_fence(RunId("a")) is None
    assert (
        store_driver.store.steps.get_active_fences([RunId("a"), RunId("none")])
        == store_driver.store.steps.get_active_fences([])
        == {}
    )
    before = store_driver.events(), store_driver.store.runs.list_steps(RunId("a"))
    with pytest.raises(Conflict) as over:
        run_operations(store_driver, inside)[act]()
    assert over.value.code == "run_not_active"
    if end != "settle":
        again = store_driver.start(worker="w.2")
        assert store_driver.store.steps.get_active_fence(RunId("a")) == fence_of(again) != inside.fence
        with pytest.raises(Conflict) as late:
            run_operations(store_driver, inside)[act]()
        assert late.value.code == "attempt_over"
        before = ([*before[0], "run.started"], before[1])
    assert (store_driver.events(), store_driver.store.runs.list_steps(RunId("a"))) == before
    store_driver.audit()


@pytest.mark.parametrize("act", ALL)
def test_reports_require_matching_fence_and_workspace(store_driver: StoreDriver, inside: RunCaller, act: str) -> None:
    store_driver.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "bash"))
    assert inside.fence is not None
    for fence in (replace(inside.fence, token=ClaimToken("other")), replace(inside.fence, attempt=2)):
        with pytest.raises(Conflict):
            run_operations(store_driver, replace(inside, fence=fence))[act]()
    with pytest.raises(NotFound):
        run_operations(store_driver, RunCaller(RunId("a"), WorkspaceId("other")))[act]()
    with pytest.raises(NotFound):
        run_operations(store_driver, RunCaller(RunId("nonesuch")))[act]()
    run_operations(store_driver, RunCaller(RunId("a")))[act]()


def test_run_waits_and_resumes(store_driver: StoreDriver, inside: RunCaller) -> None:
    waiting = store_driver.store.steps.wait_run(inside, "approval", timeout=None)
    assert (waiting.run.status, store_driver.run("a").status) == (RunStatus.WAITING_TOOL, RunStatus.WAITING_TOOL)
    assert store_driver.store.steps.wait_run(inside, "again", timeout=None).event_number == 0
    (step,) = store_driver.store.runs.list_steps(RunId("a"))
    assert (step.kind, step.name, step.ended_at, step.deadline_at) == ("wait", "approval", None, None)
    store_driver.audit()
    going = store_driver.store.steps.resume_run(replace(inside, by="key:1"))
    assert going.run.status is RunStatus.RUNNING
    assert store_driver.store.steps.resume_run(inside).event_number == 0
    assert store_driver.store.runs.list_steps(RunId("a"))[0].outcome == "completed"
    assert store_driver.events()[-2:] == ["run.waiting_tool", "run.resumed"]
    assert inside.fence is not None and store_driver.settle(inside.fence).applied
    store_driver.audit()


def test_second_input_does_not_undo_first(store_driver: StoreDriver, inside: RunCaller) -> None:
    store_driver.store.steps.wait_run(inside, "approval", timeout=None)
    outside_caller = replace(inside, fence=None, by="key:1")
    for request in ("first", "second"):
        store_driver.store.steps.send_input_command(outside_caller, request, request_id=RunId(request))
    first, second = store_driver.store.commands.take_commands(WorkerId("w.1"))
    assert store_driver.store.steps.resume_run(inside).event_number
    assert store_driver.store.steps.resume_run(inside).event_number == 0
    store_driver.store.steps.complete_input_command(inside, first.id, InputDelivery.DELIVERED, resumed=True)
    reply = store_driver.store.steps.complete_input_command(inside, second.id, InputDelivery.MISSED, resumed=False)
    assert (reply.run.status, reply.event_number) == (RunStatus.RUNNING, 0)
    assert store_driver.store.runs.list_steps(RunId("a"))[0].outcome == "completed"
    answers = [store_driver.store.commands.get_command_status(RunId(request)) for request in ("first", "second")]
    assert [each and each.answer for each in answers] == [InputDelivery.DELIVERED, InputDelivery.MISSED]
    store_driver.audit()


@pytest.mark.parametrize("how", ["settle", "cancel", "release", "recover"])
def test_a_waiting_run_ends_like_any_other(store_driver: StoreDriver, inside: RunCaller, how: str) -> None:
    assert inside.fence is not None
    store_driver.store.steps.wait_run(inside, "approval", timeout=None)
    if how == "cancel":
        store_driver.store.runs.cancel(RunId("a"), None, by="somebody")
        (stop,) = store_driver.store.attempts.mark(
            WorkerId("w.1"), [(S1, inside.fence.token)], timeout=timedelta(5)
        ).stops
        assert (stop.fence, stop.reason, stop.by) == (inside.fence, StopReason.CANCEL, "somebody")
        assert store_driver.settle(inside.fence, RunStatus.CANCELLED).applied
    elif how == "recover":
        assert store_driver.recover(store_driver.owner()).applied
    elif how == "release":
        assert store_driver.store.attempts.release([inside.fence])[0].applied
    else:
        assert store_driver.settle(inside.fence).applied
    assert store_driver.run("a").status is not RunStatus.WAITING_TOOL
    store_driver.audit()


def test_step_does_not_suppress_the_next_progress_event(store_driver: StoreDriver, inside: RunCaller) -> None:
    steps = store_driver.store.steps
    steps.begin_step(inside, NewStep(StepKind.TOOL, "make"))
    assert steps.record_progress(inside, {"percent": 50}).event_number > 0


def test_progress_records_activity_and_throttles_events(store_driver: StoreDriver, inside: RunCaller) -> None:
    assert inside.fence is not None
    view = [(S1, inside.fence.token)]
    assert store_driver.store.attempts.mark(WorkerId("w.1"), view, timeout=timedelta(5)).idle_for == {}
    assert store_driver.store.steps.record_progress(inside, {"text": "half"}).event_number > 0
    event_numbers = [store_driver.store.steps.record_progress(inside, {"text": str(n)}).event_number for n in range(3)]
    assert 0 in event_numbers
    eventually(lambda: store_driver.store.steps.record_progress(inside, {"percent": 50}).event_number)
    idle_for = store_driver.store.attempts.mark(WorkerId("w.1"), view, timeout=timedelta(5)).idle_for
    assert timedelta(0) <= idle_for[S1] < timedelta(seconds=20)
    store_driver.store.steps.wait_run(inside, "x", timeout=None)
    assert store_driver.store.attempts.mark(WorkerId("w.1"), view, timeout=timedelta(5)).idle_for == {S1: timedelta(0)}
    assert store_driver.store.attempts.mark(WorkerId("w.1"), view, timeout=timedelta(5)).stops == ()


@pytest.mark.parametrize(
    ("kind", "reason"),
    [
        (StepKind.TOOL, StopReason.STEP_TIMEOUT),
        (StepKind.STEP, StopReason.STEP_TIMEOUT),
        (StepKind.MODEL, StopReason.MODEL_TIMEOUT),
        (StepKind.WAIT, StopReason.WAIT_TIMEOUT),
    ],
)
def test_a_step_past_its_limit_stops_its_run(
    store_driver: StoreDriver, inside: RunCaller, kind: StepKind, reason: StopReason
) -> None:
    assert inside.fence is not None
    store_driver.store.steps.begin_step(inside, NewStep(kind, "slow", timeout=SHORT))
    store_driver.store.steps.begin_step(inside, NewStep(kind, "fast", timeout=HOUR))
    found: list[steps.OverdueStep] = []
    eventually(lambda: found.extend(store_driver.store.timeouts.stop_overdue(limit=10)) or found)
    (overdue,) = found
    assert (overdue.run_id, overdue.step, overdue.reason, overdue.owner) == ("a", 1, reason, "w.1")
    assert store_driver.store.timeouts.stop_overdue(limit=10) == []
    assert [step.outcome for step in store_driver.store.runs.list_steps(RunId("a"))] == ["timed_out", None]
    (stop,) = store_driver.store.attempts.mark(WorkerId("w.1"), [(S1, inside.fence.token)], timeout=timedelta(5)).stops
    assert (stop.fence, stop.reason) == (inside.fence, reason)
    assert store_driver.run("a").stop_reason is reason
    store_driver.audit()


def test_release_after_step_timeout_requeues_run(store_driver: StoreDriver, inside: RunCaller) -> None:
    """A step timeout applies to one attempt. A user's cancel applies to the whole run."""
    assert inside.fence is not None
    store_driver.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "slow", timeout=SHORT))
    eventually(lambda: store_driver.store.timeouts.stop_overdue(limit=10))
    assert store_driver.store.attempts.release([inside.fence])[0].status is RunStatus.QUEUED
    run = store_driver.run("a")
    assert (run.cancel_requested_at, run.cancel_requested_by, run.stop_reason) == (None, None, None)
    again = fence_of(store_driver.start())
    assert store_driver.store.attempts.mark(WorkerId("w.1"), [(S1, again.token)], timeout=timedelta(5)).stops == ()
    store_driver.store.runs.cancel(RunId("a"), None, by="somebody")
    assert store_driver.store.attempts.release([again])[0].status is RunStatus.CANCELLED
    assert store_driver.run("a").stop_reason is StopReason.CANCEL
    store_driver.audit()


def test_wait_timeout_stops_run(store_driver: StoreDriver, inside: RunCaller) -> None:
    store_driver.store.steps.wait_run(inside, "approval", timeout=SHORT)
    (stopped,) = eventually(lambda: store_driver.store.timeouts.stop_overdue(limit=10))
    assert stopped.reason is StopReason.WAIT_TIMEOUT


def test_overdue_step_of_old_attempt_is_abandoned(store_driver: StoreDriver, inside: RunCaller) -> None:
    assert inside.fence is not None
    store_driver.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "slow", timeout=SHORT))
    store_driver.store.attempts.release([inside.fence])
    store_driver.start(worker="w.2")

    def closed() -> bool:
        assert store_driver.store.timeouts.stop_overdue(limit=10) == []
        return store_driver.store.runs.list_steps(RunId("a"))[0].outcome == "abandoned"

    eventually(closed)
    assert store_driver.run("a").cancel_requested_at is None


def test_step_timeout_keeps_earlier_cancel_reason(store_driver: StoreDriver, inside: RunCaller) -> None:
    store_driver.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "slow", timeout=SHORT))
    store_driver.store.runs.cancel(RunId("a"), None, by="somebody")
    eventually(
        lambda: (
            store_driver.store.timeouts.stop_overdue(limit=10) == []
            and store_driver.store.runs.list_steps(RunId("a"))[0].outcome
        )
    )
    assert (store_driver.run("a").stop_reason, store_driver.run("a").cancel_requested_by) == (
        StopReason.CANCEL,
        "somebody",
    )


def test_the_steps_of_a_run_are_bounded(
    store_driver: StoreDriver, inside: RunCaller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oah.adapters.sql.runs.steps.MAX_STEPS_PER_RUN", 2)
    for _ in range(2):
        store_driver.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "x"))
    with pytest.raises(LimitReached):
        store_driver.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "x"))


def test_a_notice_needs_no_fence(store_driver: StoreDriver, inside: RunCaller) -> None:
    assert inside.fence is not None
    store_driver.settle(inside.fence)
    number = store_driver.store.steps.record_hook_notice(S1, RunId("a"), 1, {"hook": "h", "reason": "timeout"})
    event = store_driver.store.events.list_events(S1, after=number - 1, limit=1)[0]
    assert (event.type, event.run_id, event.data["hook"]) == ("hook.notice", "a", "h")
    assert store_driver.store.steps.record_hook_notice(SessionId("gone"), RunId("a"), 1, {}) == 0
    store_driver.audit()

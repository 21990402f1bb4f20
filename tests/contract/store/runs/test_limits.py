"""Test timeouts of queued runs and steps, and fenced reports from inside a run."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from oah.core.model.ids import ClaimToken, RunId, SessionId, WorkerId, WorkspaceId
from oah.core.model.run import RunStatus, StopReason
from oah.core.model.session import SessionState
from oah.core.model.timeout import TimeoutReason
from oah.errors import Conflict, LimitReached, NotFound
from oah.ports.store import steps
from oah.ports.store.commands import InputDelivery
from oah.ports.store.steps import NewStep, RunCaller, StepKind, StepOutcome
from tests.support import eventually
from tests.support.store_driver import StoreDriver, fence_of

SHORT, HOUR = timedelta(milliseconds=1), timedelta(hours=1)
S1 = SessionId("s1")


def past() -> datetime:
    return datetime.now(UTC) - HOUR


def expired(clerk: StoreDriver, limit: int = 100) -> dict[str, str]:
    return {each.run.id: each.reason.value for each in clerk.store.timeouts.expire_queued(limit=limit)}


def test_queued_runs_expire_by_start_timeout_or_deadline(clerk: StoreDriver) -> None:
    clerk.submit(run_id="waits", start_timeout=HOUR, deadline_at=datetime.now(UTC) + HOUR)
    clerk.submit(run_id="late", start_timeout=SHORT)
    clerk.submit(run_id="over", deadline_at=past())
    clerk.submit(run_id="both", start_timeout=SHORT, deadline_at=past())
    clerk.submit(run_id="delayed", start_timeout=SHORT, delay=HOUR)
    clerk.submit(run_id="delayed-over", delay=HOUR, deadline_at=past())
    found: dict[str, str] = {}
    eventually(lambda: found.update(expired(clerk)) or len(found) >= 4)
    assert found == {
        "late": "start_timeout",
        "over": "deadline_exceeded",
        "both": "deadline_exceeded",
        "delayed-over": "deadline_exceeded",
    }
    late = clerk.run("late")
    assert (late.status, late.error) == (RunStatus.TIMED_OUT, TimeoutReason.START.error)
    event = clerk.store.events.list_events(S1, after=0, limit=100, run_id=RunId("late"))[-1]
    assert (event.type, event.data["error"]["code"]) == ("run.timed_out", "start_timeout")
    assert expired(clerk) == {}
    assert clerk.start().run.id == "waits", "the session goes on"
    clerk.audit()


def test_expiry_batch_is_bounded_and_reports_session_state(clerk: StoreDriver) -> None:
    for number in range(5):
        clerk.submit(run_id=f"r{number}", deadline_at=past())
    first = clerk.store.timeouts.expire_queued(limit=2)
    assert len(first) == 2
    assert first[-1].after.waiting is not None
    rest = [*clerk.store.timeouts.expire_queued(limit=2), *clerk.store.timeouts.expire_queued(limit=2)]
    assert len(rest) == 3
    assert rest[-1].after.waiting is None
    clerk.audit()


def test_the_start_time_out_is_for_the_first_start_only(clerk: StoreDriver) -> None:
    clerk.submit(run_id="a", start_timeout=timedelta(seconds=0.3))
    clerk.store.attempts.release([fence_of(clerk.start())])

    def walked() -> bool:
        assert expired(clerk) == {}
        return clerk.run("a").start_by is None

    eventually(walked, what="the pass has seen that it had begun before")
    assert clerk.run("a").status is RunStatus.QUEUED


def test_deadline_applies_after_release(clerk: StoreDriver) -> None:
    clerk.submit(run_id="a", deadline_at=datetime.now(UTC) + timedelta(seconds=0.4))
    clerk.store.attempts.release([fence_of(clerk.start())])
    eventually(lambda: expired(clerk) == {"a": "deadline_exceeded"})


def test_queue_expiry_skips_active_runs(clerk: StoreDriver) -> None:
    clerk.submit(run_id="a", deadline_at=past(), start_timeout=SHORT)
    clerk.start()
    assert expired(clerk) == {}


def test_the_last_run_of_a_closing_session_closes_it(clerk: StoreDriver) -> None:
    clerk.submit(run_id="a", deadline_at=past())
    clerk.store.sessions.close_session(S1, None)
    assert expired(clerk) == {"a": "deadline_exceeded"}
    assert clerk.store.sessions.get_session(S1, None).state is SessionState.CLOSED


# --- inside a run ----------------------------------------------------------------------------------------------------


@pytest.fixture
def inside(clerk: StoreDriver) -> RunCaller:
    """Start a run and return its agent's caller identity."""
    clerk.submit(run_id="a", step_timeout=HOUR)
    return RunCaller(RunId("a"), fence=fence_of(clerk.start()), by="agent")


def run_operations(clerk: StoreDriver, inside: RunCaller) -> dict[str, Any]:
    """Return the operations available inside a run, by name."""
    store = clerk.store
    return {
        "begin": lambda: store.steps.begin_step(inside, NewStep(StepKind.TOOL, "bash")),
        "end": lambda: store.steps.end_step(inside, 1, StepOutcome.COMPLETED, {}),
        "progress": lambda: store.steps.record_progress(inside, {"percent": 5}),
        "wait": lambda: store.steps.wait_run(inside, "a person", timeout=None),
        "resume": lambda: store.steps.resume_run(inside),
    }


ALL = ("begin", "end", "progress", "wait", "resume")


def test_a_step_begins_and_ends_once(clerk: StoreDriver, inside: RunCaller) -> None:
    step = clerk.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "bash", data={"command": "make"}))
    assert (step.number, step.attempt, step.kind, step.name, step.ended_at) == (1, 1, "tool", "bash", None)
    assert step.deadline_at is not None and step.deadline_at - step.at >= HOUR - timedelta(seconds=1)
    ended = clerk.store.steps.end_step(inside, 1, StepOutcome.FAILED, {"exit_code": 2})
    assert (ended.outcome, ended.data) == ("failed", {"command": "make", "exit_code": 2})
    assert clerk.store.steps.end_step(inside, 1, StepOutcome.COMPLETED, {"exit_code": 0}) == ended, (
        "the first end stays"
    )
    assert clerk.store.runs.list_steps(RunId("a")) == [ended]
    own = clerk.store.steps.begin_step(inside, NewStep(StepKind.MODEL, "call", timeout=timedelta(seconds=5)))
    assert own.deadline_at is not None and own.deadline_at - own.at <= timedelta(seconds=5.5)
    with pytest.raises(NotFound):
        clerk.store.steps.end_step(inside, 3, StepOutcome.COMPLETED, {})


@pytest.mark.parametrize("act", ALL)
@pytest.mark.parametrize("end", ["settle", "release", "recover"])
def test_ended_attempt_cannot_report(clerk: StoreDriver, inside: RunCaller, act: str, end: str) -> None:
    assert inside.fence is not None
    clerk.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "bash"))
    assert clerk.store.steps.get_active_fences([RunId("a"), RunId("none")]) == {RunId("a"): inside.fence}
    if end == "settle":
        clerk.settle(inside.fence)
    elif end == "release":
        clerk.store.attempts.release([inside.fence])
    else:
        clerk.recover(clerk.owner())
    assert clerk.store.steps.get_active_fence(RunId("a")) is None
    assert (
        clerk.store.steps.get_active_fences([RunId("a"), RunId("none")])
        == clerk.store.steps.get_active_fences([])
        == {}
    )
    before = clerk.events(), clerk.store.runs.list_steps(RunId("a"))
    with pytest.raises(Conflict) as over:
        run_operations(clerk, inside)[act]()
    assert over.value.code == "run_not_active"
    if end != "settle":
        again = clerk.start(worker="w.2")
        assert clerk.store.steps.get_active_fence(RunId("a")) == fence_of(again) != inside.fence
        with pytest.raises(Conflict) as late:
            run_operations(clerk, inside)[act]()
        assert late.value.code == "attempt_over"
        before = ([*before[0], "run.started"], before[1])
    assert (clerk.events(), clerk.store.runs.list_steps(RunId("a"))) == before
    clerk.audit()


@pytest.mark.parametrize("act", ALL)
def test_reports_require_matching_fence_and_workspace(clerk: StoreDriver, inside: RunCaller, act: str) -> None:
    clerk.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "bash"))
    assert inside.fence is not None
    for fence in (replace(inside.fence, token=ClaimToken("other")), replace(inside.fence, attempt=2)):
        with pytest.raises(Conflict):
            run_operations(clerk, replace(inside, fence=fence))[act]()
    with pytest.raises(NotFound):
        run_operations(clerk, RunCaller(RunId("a"), WorkspaceId("other")))[act]()
    with pytest.raises(NotFound):
        run_operations(clerk, RunCaller(RunId("nonesuch")))[act]()
    run_operations(clerk, RunCaller(RunId("a")))[act]()


def test_run_waits_and_resumes(clerk: StoreDriver, inside: RunCaller) -> None:
    waiting = clerk.store.steps.wait_run(inside, "approval", timeout=None)
    assert (waiting.run.status, clerk.run("a").status) == (RunStatus.WAITING_TOOL, RunStatus.WAITING_TOOL)
    assert clerk.store.steps.wait_run(inside, "again", timeout=None).event_number == 0
    (step,) = clerk.store.runs.list_steps(RunId("a"))
    assert (step.kind, step.name, step.ended_at, step.deadline_at) == ("wait", "approval", None, None)
    clerk.audit()
    going = clerk.store.steps.resume_run(replace(inside, by="key:1"))
    assert going.run.status is RunStatus.RUNNING
    assert clerk.store.steps.resume_run(inside).event_number == 0
    assert clerk.store.runs.list_steps(RunId("a"))[0].outcome == "completed"
    assert clerk.events()[-2:] == ["run.waiting_tool", "run.resumed"]
    assert inside.fence is not None and clerk.settle(inside.fence).applied
    clerk.audit()


def test_second_input_does_not_undo_first(clerk: StoreDriver, inside: RunCaller) -> None:
    clerk.store.steps.wait_run(inside, "approval", timeout=None)
    asked = replace(inside, fence=None, by="key:1")
    for request in ("first", "second"):
        clerk.store.steps.send_input_command(asked, request, request_id=RunId(request))
    first, second = clerk.store.commands.take_commands(WorkerId("w.1"))
    assert clerk.store.steps.resume_run(inside).event_number
    assert clerk.store.steps.resume_run(inside).event_number == 0, "the first one's answer is what it waited for"
    clerk.store.steps.complete_input_command(inside, first.id, InputDelivery.DELIVERED, resumed=True)
    told = clerk.store.steps.complete_input_command(inside, second.id, InputDelivery.MISSED, resumed=False)
    assert (told.run.status, told.event_number) == (RunStatus.RUNNING, 0)
    assert clerk.store.runs.list_steps(RunId("a"))[0].outcome == "completed"
    answers = [clerk.store.commands.get_command_status(RunId(request)) for request in ("first", "second")]
    assert [each and each.answer for each in answers] == [InputDelivery.DELIVERED, InputDelivery.MISSED]
    clerk.audit()


@pytest.mark.parametrize("how", ["settle", "cancel", "release", "recover"])
def test_a_waiting_run_ends_like_any_other(clerk: StoreDriver, inside: RunCaller, how: str) -> None:
    assert inside.fence is not None
    clerk.store.steps.wait_run(inside, "approval", timeout=None)
    if how == "cancel":
        clerk.store.runs.cancel(RunId("a"), None, by="somebody")
        (stop,) = clerk.store.attempts.mark(WorkerId("w.1"), [(S1, inside.fence.token)], timeout=timedelta(5)).stops
        assert (stop.fence, stop.reason, stop.by) == (inside.fence, StopReason.CANCEL, "somebody")
        assert clerk.settle(inside.fence, RunStatus.CANCELLED).applied
    elif how == "recover":
        assert clerk.recover(clerk.owner()).applied
    elif how == "release":
        assert clerk.store.attempts.release([inside.fence])[0].applied
    else:
        assert clerk.settle(inside.fence).applied
    assert clerk.run("a").status is not RunStatus.WAITING_TOOL
    clerk.audit()


def test_progress_records_activity_and_throttles_events(clerk: StoreDriver, inside: RunCaller) -> None:
    assert inside.fence is not None
    view = [(S1, inside.fence.token)]
    assert clerk.store.attempts.mark(WorkerId("w.1"), view, timeout=timedelta(5)).heard == {}
    assert clerk.store.steps.record_progress(inside, {"text": "half"}).event_number > 0
    said = [clerk.store.steps.record_progress(inside, {"text": str(n)}).event_number for n in range(3)]
    assert 0 in said, "too soon after the last"
    eventually(lambda: clerk.store.steps.record_progress(inside, {"percent": 50}).event_number)
    heard = clerk.store.attempts.mark(WorkerId("w.1"), view, timeout=timedelta(5)).heard
    assert timedelta(0) <= heard[S1] < timedelta(seconds=20)
    clerk.store.steps.wait_run(inside, "x", timeout=None)
    assert clerk.store.attempts.mark(WorkerId("w.1"), view, timeout=timedelta(5)).heard == {S1: timedelta(0)}
    assert clerk.store.attempts.mark(WorkerId("w.1"), view, timeout=timedelta(5)).stops == ()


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
    clerk: StoreDriver, inside: RunCaller, kind: StepKind, reason: StopReason
) -> None:
    assert inside.fence is not None
    clerk.store.steps.begin_step(inside, NewStep(kind, "slow", timeout=SHORT))
    clerk.store.steps.begin_step(inside, NewStep(kind, "fast", timeout=HOUR))
    found: list[steps.OverdueStep] = []
    eventually(lambda: found.extend(clerk.store.timeouts.stop_overdue(limit=10)) or found)
    (overdue,) = found
    assert (overdue.run_id, overdue.step, overdue.reason, overdue.owner) == ("a", 1, reason, "w.1")
    assert clerk.store.timeouts.stop_overdue(limit=10) == []
    assert [step.outcome for step in clerk.store.runs.list_steps(RunId("a"))] == ["timed_out", None]
    (stop,) = clerk.store.attempts.mark(WorkerId("w.1"), [(S1, inside.fence.token)], timeout=timedelta(5)).stops
    assert (stop.fence, stop.reason) == (inside.fence, reason)
    assert clerk.run("a").stop_reason is reason
    clerk.audit()


def test_release_after_step_timeout_requeues_run(clerk: StoreDriver, inside: RunCaller) -> None:
    """A step timeout applies to one attempt. A user's cancel applies to the whole run."""
    assert inside.fence is not None
    clerk.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "slow", timeout=SHORT))
    eventually(lambda: clerk.store.timeouts.stop_overdue(limit=10))
    assert clerk.store.attempts.release([inside.fence])[0].status is RunStatus.QUEUED
    run = clerk.run("a")
    assert (run.cancel_requested_at, run.cancel_requested_by, run.stop_reason) == (None, None, None)
    again = fence_of(clerk.start())
    assert clerk.store.attempts.mark(WorkerId("w.1"), [(S1, again.token)], timeout=timedelta(5)).stops == ()
    clerk.store.runs.cancel(RunId("a"), None, by="somebody")
    assert clerk.store.attempts.release([again])[0].status is RunStatus.CANCELLED
    assert clerk.run("a").stop_reason is StopReason.CANCEL
    clerk.audit()


def test_wait_timeout_stops_run(clerk: StoreDriver, inside: RunCaller) -> None:
    clerk.store.steps.wait_run(inside, "approval", timeout=SHORT)
    (stopped,) = eventually(lambda: clerk.store.timeouts.stop_overdue(limit=10))
    assert stopped.reason is StopReason.WAIT_TIMEOUT


def test_overdue_step_of_old_attempt_is_abandoned(clerk: StoreDriver, inside: RunCaller) -> None:
    assert inside.fence is not None
    clerk.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "slow", timeout=SHORT))
    clerk.store.attempts.release([inside.fence])
    clerk.start(worker="w.2")

    def closed() -> bool:
        assert clerk.store.timeouts.stop_overdue(limit=10) == []
        return clerk.store.runs.list_steps(RunId("a"))[0].outcome == "abandoned"

    eventually(closed)
    assert clerk.run("a").cancel_requested_at is None


def test_step_timeout_keeps_earlier_cancel_reason(clerk: StoreDriver, inside: RunCaller) -> None:
    clerk.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "slow", timeout=SHORT))
    clerk.store.runs.cancel(RunId("a"), None, by="somebody")
    eventually(
        lambda: clerk.store.timeouts.stop_overdue(limit=10) == [] and clerk.store.runs.list_steps(RunId("a"))[0].outcome
    )
    assert (clerk.run("a").stop_reason, clerk.run("a").cancel_requested_by) == (StopReason.CANCEL, "somebody")


def test_the_steps_of_a_run_are_bounded(clerk: StoreDriver, inside: RunCaller, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oah.adapters.sql.runs.steps.MAX_STEPS_PER_RUN", 2)
    for _ in range(2):
        clerk.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "x"))
    with pytest.raises(LimitReached):
        clerk.store.steps.begin_step(inside, NewStep(StepKind.TOOL, "x"))


def test_a_notice_needs_no_fence(clerk: StoreDriver, inside: RunCaller) -> None:
    assert inside.fence is not None
    clerk.settle(inside.fence)
    number = clerk.store.steps.record_hook_notice(S1, RunId("a"), 1, {"hook": "h", "reason": "timeout"})
    event = clerk.store.events.list_events(S1, after=number - 1, limit=1)[0]
    assert (event.type, event.run_id, event.data["hook"]) == ("hook.notice", "a", "h")
    assert clerk.store.steps.record_hook_notice(SessionId("gone"), RunId("a"), 1, {}) == 0
    clerk.audit()

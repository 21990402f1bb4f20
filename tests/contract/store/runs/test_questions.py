"""Test questions: a run waits without a slot, is answered once, and resumes under its fence."""

from __future__ import annotations

from dataclasses import replace
from datetime import timedelta

import pytest

from oah.adapters.sql.runs import steps
from oah.core.model.ids import ClaimToken, RunId, SessionId, WorkerId, WorkspaceId
from oah.core.model.question import Choice, DialogKind, Question, question_from_dict
from oah.core.model.run import RunStatus, StopReason
from oah.errors import Conflict, NotFound
from oah.ports.store.protocol import RecoveryAction, RunFence
from oah.ports.store.questions import TERMINAL_ACTOR, NewQuestion, RecordedQuestion
from oah.ports.store.steps import RunCaller
from tests.support import eventually
from tests.support.store_driver import StoreDriver, fence_of

HOUR = timedelta(hours=1)
W = WorkerId("w.1")
QUESTION = Question(
    name="permission",
    kind=DialogKind.PERMISSION,
    text="Do you want to run rm -rf /?",
    choices=(Choice("1", "Yes"), Choice("2", "No, tell it what to do")),
)


def asked(fence: RunFence, key: str = "k1", timeout: timedelta | None = HOUR) -> NewQuestion:
    return NewQuestion(fence, key, "permission: rm -rf /", QUESTION.to_dict(), timeout)


def inside(run_id: str = "a", by: str = "ann") -> RunCaller:
    return RunCaller(RunId(run_id), by=by)


def ask(clerk: StoreDriver, session: str = "s1", run_id: str = "a") -> tuple[RunFence, RecordedQuestion]:
    clerk.submit(session, run_id)
    fence = fence_of(clerk.start(session))
    return fence, clerk.store.questions.record_questions([asked(fence)])[0]


def test_question_parks_run_and_emits_event(clerk: StoreDriver) -> None:
    fence, reply = ask(clerk)
    assert reply.after.applied and reply.number == 1
    assert clerk.run("a").status is RunStatus.WAITING_TOOL
    assert clerk.owner().parked and clerk.owner().run_id == "a"
    event = clerk.store.events.list_events(SessionId("s1"), after=0, limit=9)[-1]
    assert (event.type, event.number) == ("run.waiting_tool", reply.after.event_number)
    assert event.data["question"]["number"] == 1 and event.data["question"]["deadline"]
    assert question_from_dict(event.data["question"]) == QUESTION
    again = clerk.store.questions.record_questions([asked(fence)])[0]
    assert (again.number, again.after.event_number) == (1, 0), "a repetition is found by its key"
    clerk.audit()


def test_a_run_that_asks_can_be_released_and_asks_again(clerk: StoreDriver) -> None:
    """A drain that requeues the run does not count against its limits."""
    fence, _ = ask(clerk)
    [after] = clerk.store.attempts.release([fence])
    assert after.applied and after.waiting is not None
    run = clerk.run("a")
    assert (run.status, run.attempt, run.recovery_attempts) == (RunStatus.QUEUED, 1, 0)
    again = fence_of(clerk.start("s1"))
    assert again.attempt == 2
    [reply] = clerk.store.questions.record_questions([asked(again, "k9")])
    assert reply.number > 1 and clerk.store.steps.get_open_waits([fence.run_id])[fence.run_id].number == reply.number


def test_question_ignores_step_limit(clerk: StoreDriver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(steps.insert_step, "__kwdefaults__", {"most": 0})
    _, reply = ask(clerk)
    assert reply.after.applied and reply.number == 1


@pytest.mark.parametrize("wrong", ["token", "attempt", "over"])
def test_stale_fence_cannot_ask(clerk: StoreDriver, wrong: str) -> None:
    clerk.submit(run_id="a")
    fence = fence_of(clerk.start())
    if wrong == "over":
        clerk.settle(fence)
    elif wrong == "token":
        fence = replace(fence, token=ClaimToken("f" * 32))
    else:
        fence = replace(fence, attempt=2)
    before = clerk.run("a").status
    reply = clerk.store.questions.record_questions([asked(fence)])[0]
    assert not reply.after.applied and reply.number == 0
    assert clerk.run("a").status is before
    clerk.audit()


def test_a_question_that_has_left_the_screen_is_withdrawn(clerk: StoreDriver) -> None:
    fence, _ = ask(clerk)
    assert clerk.store.questions.answer_question(inside(by=TERMINAL_ACTOR), 1, "") == W
    with pytest.raises(Conflict, match="is no longer on screen") as caught:
        clerk.store.questions.answer_question(inside(), 1, "1")
    assert caught.value.code == "already_answered"
    resumed = clerk.store.questions.resume_answered(W, [(fence, 1)])[0]
    assert resumed is not None and (resumed.answer, resumed.by) == ("", TERMINAL_ACTOR)
    with pytest.raises(Conflict) as caught:
        clerk.store.questions.answer_question(inside(), 1, "1")
    assert caught.value.code == "run_not_waiting"


def test_question_is_answered_once_and_owner_resumes_run(clerk: StoreDriver) -> None:
    fence, _ = ask(clerk)
    assert clerk.store.questions.resume_answered(W, [(fence, 1)]) == [None], "nobody has answered"
    assert clerk.store.questions.answer_question(inside(), 1, "2") == W
    with pytest.raises(Conflict) as caught:
        clerk.store.questions.answer_question(inside(by="bob"), 1, "1")
    assert caught.value.code == "already_answered"
    assert clerk.run("a").status is RunStatus.WAITING_TOOL, "it waits for a slot"
    step = clerk.store.steps.get_open_waits([RunId("a")])[RunId("a")]
    assert step.deadline_at is None, "an answered question stands no longer than to its answer"
    resumed = clerk.store.questions.resume_answered(W, [(fence, 1)])[0]
    assert resumed is not None and (resumed.answer, resumed.by) == ("2", "ann") and resumed.event_number
    assert clerk.run("a").status is RunStatus.RUNNING and not clerk.owner().parked
    event = clerk.store.events.list_events(SessionId("s1"), after=0, limit=9)[-1]
    assert (event.type, event.data) == ("run.resumed", {"by": "ann", "question": 1, "choice": "2"})
    repeated = clerk.store.questions.resume_answered(W, [(fence, 1)])[0]
    assert repeated is not None and (repeated.answer, repeated.event_number) == ("2", 0)
    clerk.audit()
    clerk.settle(fence)
    clerk.audit()


def test_only_owner_can_resume(clerk: StoreDriver) -> None:
    fence, _ = ask(clerk)
    clerk.store.questions.answer_question(inside(), 1, "1")
    assert clerk.store.questions.resume_answered(WorkerId("w.2"), [(fence, 1)]) == [None]
    assert clerk.store.questions.resume_answered(W, [(replace(fence, attempt=2), 1)]) == [None]
    assert clerk.run("a").status is RunStatus.WAITING_TOOL


def test_an_answer_is_for_one_question(clerk: StoreDriver) -> None:
    fence, _ = ask(clerk)
    clerk.store.questions.answer_question(inside(), 1, "1")
    clerk.store.questions.resume_answered(W, [(fence, 1)])
    with pytest.raises(Conflict) as caught:
        clerk.store.questions.answer_question(inside(), 1, "1")
    assert caught.value.code == "run_not_waiting"
    assert clerk.store.questions.record_questions([asked(fence, "k2")])[0].number == 2
    with pytest.raises(Conflict) as caught:
        clerk.store.questions.answer_question(inside(), 1, "1")
    assert caught.value.code == "question_over"
    assert clerk.store.questions.answer_question(inside(), 2, "words of its own") == W
    assert clerk.store.questions.resume_answered(W, [(fence, 2)])[0] is not None
    assert "words" not in str(clerk.store.events.list_events(SessionId("s1"), after=0, limit=20)[-1].data)


def test_question_lookup_is_scoped_to_workspace(clerk: StoreDriver) -> None:
    ask(clerk)
    step = clerk.store.questions.get_open_question(inside())
    assert step is not None and question_from_dict(step.data["question"]) == QUESTION
    with pytest.raises(NotFound):
        clerk.store.questions.get_open_question(RunCaller(RunId("a"), workspace_id=WorkspaceId("other")))
    with pytest.raises(NotFound):
        clerk.store.questions.answer_question(RunCaller(RunId("none")), 1, "1")


def test_open_question_blocks_resume_and_input(clerk: StoreDriver) -> None:
    fence, _ = ask(clerk)
    for act in (
        lambda: clerk.store.steps.resume_run(inside()),
        lambda: clerk.store.steps.resume_run(RunCaller(RunId("a"), fence=fence)),
        lambda: clerk.store.steps.send_input_command(inside(), "hello", request_id=RunId("q")),
    ):
        with pytest.raises(Conflict) as caught:
            act()
        assert caught.value.code == "question_open"
    assert clerk.owner().parked
    clerk.audit()


def test_a_queued_run_stays_behind_one_that_waits(clerk: StoreDriver) -> None:
    ask(clerk)
    clerk.submit(run_id="b")
    assert not hasattr(clerk.try_start(clerk.claim())[0], "run"), "the session is active"
    assert clerk.run("b").status is RunStatus.QUEUED


def test_unanswered_question_times_out(clerk: StoreDriver) -> None:
    clerk.submit(run_id="a")
    fence = fence_of(clerk.start())
    clerk.store.questions.record_questions([asked(fence, timeout=timedelta(milliseconds=1))])
    eventually(
        lambda: [each.reason for each in clerk.store.timeouts.stop_overdue(limit=9)] == [StopReason.WAIT_TIMEOUT]
    )
    assert clerk.run("a").stop_reason is StopReason.WAIT_TIMEOUT
    clerk.settle(fence, RunStatus.TIMED_OUT)
    clerk.audit()


@pytest.mark.parametrize("end", [RunStatus.CANCELLED, RunStatus.TIMED_OUT, RunStatus.FAILED])
def test_a_run_may_end_while_it_waits(clerk: StoreDriver, end: RunStatus) -> None:
    fence, _ = ask(clerk)
    assert clerk.settle(fence, end).applied
    assert clerk.store.questions.resume_answered(W, [(fence, 1)]) == [None]
    with pytest.raises(Conflict):
        clerk.store.questions.answer_question(inside(), 1, "1")
    clerk.audit()


@pytest.mark.parametrize("action", [RecoveryAction.REQUEUE, RecoveryAction.QUARANTINE])
def test_waiting_run_can_be_recovered(clerk: StoreDriver, action: RecoveryAction) -> None:
    fence, _ = ask(clerk)
    assert clerk.recover(clerk.owner(), action).applied
    assert clerk.store.questions.resume_answered(W, [(fence, 1)]) == [None], "its answer comes too late"
    clerk.audit()


def test_refused_question_does_not_fail_batch(clerk: StoreDriver) -> None:
    clerk.session("s2")
    clerk.submit("s1", "a")
    clerk.submit("s2", "b")
    one, two = fence_of(clerk.start("s1")), fence_of(clerk.start("s2"))
    clerk.settle(one)
    replies = clerk.store.questions.record_questions([asked(one), asked(two)])
    assert [reply.after.applied for reply in replies] == [False, True]
    assert clerk.store.questions.record_questions([]) == [] and clerk.store.questions.resume_answered(W, []) == []
    clerk.audit()


def test_policy_answer_event_is_fenced(clerk: StoreDriver) -> None:
    clerk.submit(run_id="a")
    fence = fence_of(clerk.start())
    number = clerk.store.questions.record_auto_answer(fence, {"by": "policy", "rule": "ls", "choice": "1"})
    event = clerk.store.events.list_events(SessionId("s1"), after=0, limit=9)[-1]
    assert (event.number, event.type, event.data["rule"]) == (number, "run.answered", "ls")
    clerk.settle(fence)
    assert clerk.store.questions.record_auto_answer(fence, {}) == 0

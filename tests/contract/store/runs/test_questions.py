"""Test questions: a run waits without a slot, is answered once, and resumes under its fence."""

from dataclasses import replace
from datetime import timedelta

import pytest

from oah.adapters.sql.runs import steps
from oah.core.model.ids import ClaimToken, RunId, SessionId, WorkerId, WorkspaceId
from oah.core.model.runs.question import Choice, DialogKind, Question, question_from_dict
from oah.core.model.runs.run import RunStatus, StopReason
from oah.errors import Conflict, NotFound
from oah.ports.store.protocol import RecoveryAction, RunFence
from oah.ports.store.runs.questions import TERMINAL_ACTOR, NewQuestion, RecordedQuestion
from oah.ports.store.runs.steps import RunCaller
from tests.support import eventually
from tests.support.harnesses.store_driver import StoreDriver, fence_of

HOUR = timedelta(hours=1)
W = WorkerId("w.1")
QUESTION = Question(
    name="permission",
    kind=DialogKind.PERMISSION,
    text="Do you want to run rm -rf /?",
    choices=(Choice("1", "Yes"), Choice("2", "No, tell it what to do")),
)


def new_question(fence: RunFence, key: str = "k1", timeout: timedelta | None = HOUR) -> NewQuestion:
    return NewQuestion(fence, key, "permission: rm -rf /", QUESTION.to_dict(), timeout)


def inside(run_id: str = "a", by: str = "ann") -> RunCaller:
    return RunCaller(RunId(run_id), by=by)


def ask(store_driver: StoreDriver, session: str = "s1", run_id: str = "a") -> tuple[RunFence, RecordedQuestion]:
    store_driver.submit(session, run_id)
    fence = fence_of(store_driver.start(session))
    return fence, store_driver.store.questions.record_questions([new_question(fence)])[0]


def test_question_parks_run_and_emits_event(store_driver: StoreDriver) -> None:
    fence, reply = ask(store_driver)
    assert reply.after.applied and reply.number == 1
    assert store_driver.run("a").status is RunStatus.WAITING_TOOL
    assert store_driver.owner().parked and store_driver.owner().run_id == "a"
    event = store_driver.store.events.list_events(SessionId("s1"), after=0, limit=9)[-1]
    assert (event.type, event.number) == ("run.waiting_tool", reply.after.event_number)
    assert event.data["question"]["number"] == 1 and event.data["question"]["deadline"]
    assert question_from_dict(event.data["question"]) == QUESTION
    again = store_driver.store.questions.record_questions([new_question(fence)])[0]
    assert (again.number, again.after.event_number) == (1, 0)
    store_driver.audit()


def test_a_run_that_asks_can_be_released_and_asks_again(store_driver: StoreDriver) -> None:
    """A drain that requeues the run does not count against its limits."""
    fence, _ = ask(store_driver)
    [after] = store_driver.store.attempts.release([fence])
    assert after.applied and after.waiting is not None
    run = store_driver.run("a")
    assert (run.status, run.attempt, run.recovery_attempts) == (RunStatus.QUEUED, 1, 0)
    again = fence_of(store_driver.start("s1"))
    assert again.attempt == 2
    [reply] = store_driver.store.questions.record_questions([new_question(again, "k9")])
    assert (
        reply.number > 1
        and store_driver.store.steps.get_open_waits([fence.run_id])[fence.run_id].number == reply.number
    )


def test_question_ignores_step_limit(store_driver: StoreDriver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(steps.insert_step, "__kwdefaults__", {"most": 0})
    _, reply = ask(store_driver)
    assert reply.after.applied and reply.number == 1


@pytest.mark.parametrize("wrong", ["token", "attempt", "over"])
def test_stale_fence_cannot_ask(store_driver: StoreDriver, wrong: str) -> None:
    store_driver.submit(run_id="a")
    fence = fence_of(store_driver.start())
    if wrong == "over":
        store_driver.settle(fence)
    elif wrong == "token":
        fence = replace(fence, token=ClaimToken("f" * 32))
    else:
        fence = replace(fence, attempt=2)
    before = store_driver.run("a").status
    reply = store_driver.store.questions.record_questions([new_question(fence)])[0]
    assert not reply.after.applied and reply.number == 0
    assert store_driver.run("a").status is before
    store_driver.audit()


def test_a_question_that_has_left_the_screen_is_withdrawn(store_driver: StoreDriver) -> None:
    fence, _ = ask(store_driver)
    assert store_driver.store.questions.answer_question(inside(by=TERMINAL_ACTOR), 1, "") == W
    with pytest.raises(Conflict, match="is no longer on screen") as caught:
        store_driver.store.questions.answer_question(inside(), 1, "1")
    assert caught.value.code == "already_answered"
    resumed = store_driver.store.questions.resume_answered(W, [(fence, 1)])[0]
    assert resumed is not None and (resumed.answer, resumed.by) == ("", TERMINAL_ACTOR)
    with pytest.raises(Conflict) as caught:
        store_driver.store.questions.answer_question(inside(), 1, "1")
    assert caught.value.code == "run_not_waiting"


def test_question_is_answered_once_and_owner_resumes_run(store_driver: StoreDriver) -> None:
    fence, _ = ask(store_driver)
    assert store_driver.store.questions.resume_answered(W, [(fence, 1)]) == [None]
    assert store_driver.store.questions.answer_question(inside(), 1, "2") == W
    with pytest.raises(Conflict) as caught:
        store_driver.store.questions.answer_question(inside(by="bob"), 1, "1")
    assert caught.value.code == "already_answered"
    assert store_driver.run("a").status is RunStatus.WAITING_TOOL, "it waits for a slot"
    step = store_driver.store.steps.get_open_waits([RunId("a")])[RunId("a")]
    assert step.deadline_at is None
    resumed = store_driver.store.questions.resume_answered(W, [(fence, 1)])[0]
    assert resumed is not None and (resumed.answer, resumed.by) == ("2", "ann") and resumed.event_number
    assert store_driver.run("a").status is RunStatus.RUNNING and not store_driver.owner().parked
    event = store_driver.store.events.list_events(SessionId("s1"), after=0, limit=9)[-1]
    assert (event.type, event.data) == ("run.resumed", {"by": "ann", "question": 1, "choice": "2"})
    repeated = store_driver.store.questions.resume_answered(W, [(fence, 1)])[0]
    assert repeated is not None and (repeated.answer, repeated.event_number) == ("2", 0)
    store_driver.audit()
    store_driver.settle(fence)
    store_driver.audit()


def test_only_owner_can_resume(store_driver: StoreDriver) -> None:
    fence, _ = ask(store_driver)
    store_driver.store.questions.answer_question(inside(), 1, "1")
    assert store_driver.store.questions.resume_answered(WorkerId("w.2"), [(fence, 1)]) == [None]
    assert store_driver.store.questions.resume_answered(W, [(replace(fence, attempt=2), 1)]) == [None]
    assert store_driver.run("a").status is RunStatus.WAITING_TOOL


def test_an_answer_is_for_one_question(store_driver: StoreDriver) -> None:
    fence, _ = ask(store_driver)
    store_driver.store.questions.answer_question(inside(), 1, "1")
    store_driver.store.questions.resume_answered(W, [(fence, 1)])
    with pytest.raises(Conflict) as caught:
        store_driver.store.questions.answer_question(inside(), 1, "1")
    assert caught.value.code == "run_not_waiting"
    assert store_driver.store.questions.record_questions([new_question(fence, "k2")])[0].number == 2
    with pytest.raises(Conflict) as caught:
        store_driver.store.questions.answer_question(inside(), 1, "1")
    assert caught.value.code == "question_over"
    assert store_driver.store.questions.answer_question(inside(), 2, "words of its own") == W
    assert store_driver.store.questions.resume_answered(W, [(fence, 2)])[0] is not None
    assert "words" not in str(store_driver.store.events.list_events(SessionId("s1"), after=0, limit=20)[-1].data)


def test_question_lookup_is_scoped_to_workspace(store_driver: StoreDriver) -> None:
    ask(store_driver)
    step = store_driver.store.questions.get_open_question(inside())
    assert step is not None and question_from_dict(step.data["question"]) == QUESTION
    with pytest.raises(NotFound):
        store_driver.store.questions.get_open_question(RunCaller(RunId("a"), workspace_id=WorkspaceId("other")))
    with pytest.raises(NotFound):
        store_driver.store.questions.answer_question(RunCaller(RunId("none")), 1, "1")


def test_open_question_blocks_resume_and_input(store_driver: StoreDriver) -> None:
    fence, _ = ask(store_driver)
    for act in (
        lambda: store_driver.store.steps.resume_run(inside()),
        lambda: store_driver.store.steps.resume_run(RunCaller(RunId("a"), fence=fence)),
        lambda: store_driver.store.steps.send_input_command(inside(), "hello", request_id=RunId("q")),
    ):
        with pytest.raises(Conflict) as caught:
            act()
        assert caught.value.code == "question_open"
    assert store_driver.owner().parked
    store_driver.audit()


def test_a_queued_run_stays_behind_one_that_waits(store_driver: StoreDriver) -> None:
    ask(store_driver)
    store_driver.submit(run_id="b")
    assert not hasattr(store_driver.try_start(store_driver.claim())[0], "run"), "the session is active"
    assert store_driver.run("b").status is RunStatus.QUEUED


def test_unanswered_question_times_out(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    fence = fence_of(store_driver.start())
    store_driver.store.questions.record_questions([new_question(fence, timeout=timedelta(milliseconds=1))])
    eventually(
        lambda: [each.reason for each in store_driver.store.timeouts.stop_overdue(limit=9)] == [StopReason.WAIT_TIMEOUT]
    )
    assert store_driver.run("a").stop_reason is StopReason.WAIT_TIMEOUT
    store_driver.settle(fence, RunStatus.TIMED_OUT)
    store_driver.audit()


@pytest.mark.parametrize("end", [RunStatus.CANCELLED, RunStatus.TIMED_OUT, RunStatus.FAILED])
def test_a_run_may_end_while_it_waits(store_driver: StoreDriver, end: RunStatus) -> None:
    fence, _ = ask(store_driver)
    assert store_driver.settle(fence, end).applied
    assert store_driver.store.questions.resume_answered(W, [(fence, 1)]) == [None]
    with pytest.raises(Conflict):
        store_driver.store.questions.answer_question(inside(), 1, "1")
    store_driver.audit()


@pytest.mark.parametrize("action", [RecoveryAction.REQUEUE, RecoveryAction.QUARANTINE])
def test_waiting_run_can_be_recovered(store_driver: StoreDriver, action: RecoveryAction) -> None:
    fence, _ = ask(store_driver)
    assert store_driver.recover(store_driver.owner(), action).applied
    assert store_driver.store.questions.resume_answered(W, [(fence, 1)]) == [None]
    store_driver.audit()


def test_refused_question_does_not_fail_batch(store_driver: StoreDriver) -> None:
    store_driver.session("s2")
    store_driver.submit("s1", "a")
    store_driver.submit("s2", "b")
    one, two = fence_of(store_driver.start("s1")), fence_of(store_driver.start("s2"))
    store_driver.settle(one)
    replies = store_driver.store.questions.record_questions([new_question(one), new_question(two)])
    assert [reply.after.applied for reply in replies] == [False, True]
    assert (
        store_driver.store.questions.record_questions([]) == []
        and store_driver.store.questions.resume_answered(W, []) == []
    )
    store_driver.audit()


def test_policy_answer_event_is_fenced(store_driver: StoreDriver) -> None:
    store_driver.submit(run_id="a")
    fence = fence_of(store_driver.start())
    number = store_driver.store.questions.record_auto_answer(fence, {"by": "policy", "rule": "ls", "choice": "1"})
    event = store_driver.store.events.list_events(SessionId("s1"), after=0, limit=9)[-1]
    assert (event.number, event.type, event.data["rule"]) == (number, "run.answered", "ls")
    store_driver.settle(fence)
    assert store_driver.store.questions.record_auto_answer(fence, {}) == 0


def released_data(store_driver: StoreDriver, fence: RunFence) -> dict[str, object]:
    assert store_driver.store.attempts.release([fence])[0].applied
    event = store_driver.store.events.list_events(SessionId("s1"), after=0, limit=99)[-1]
    assert event.type == "run.released"
    return dict(event.data)


def test_withdrawn_question_refuses_answers_also_in_the_next_attempt(store_driver: StoreDriver) -> None:
    questions = store_driver.store.questions
    fence, _ = ask(store_driver)
    assert not questions.withdraw_question(fence, 2)
    assert questions.withdraw_question(fence, 1) and questions.withdraw_question(fence, 1)
    with pytest.raises(Conflict, match="withdrawn") as caught:
        questions.answer_question(inside(), 1, "1")
    assert caught.value.code == "question_over"
    assert released_data(store_driver, fence) == {"question": 1}

    second = fence_of(store_driver.start())
    number = questions.record_questions([new_question(second, "k2")])[0].number
    assert not questions.withdraw_question(fence, number)
    with pytest.raises(Conflict) as caught:
        questions.answer_question(inside(), 1, "1")
    assert caught.value.code == "question_over"
    assert questions.answer_question(inside(), number, "1") == W


def test_answer_prevents_withdrawal_and_is_reported_if_never_delivered(store_driver: StoreDriver) -> None:
    questions = store_driver.store.questions
    fence, _ = ask(store_driver)
    questions.answer_question(inside(), 1, "1")
    assert not questions.withdraw_question(fence, 1)
    assert released_data(store_driver, fence) == {"question": 1, "undelivered_answer_by": "ann"}

    second = fence_of(store_driver.start())
    number = questions.record_questions([new_question(second, "k2")])[0].number
    assert questions.resume_answered(W, [(second, 1), (second, number)]) == [None, None]
    assert "answer" not in store_driver.store.steps.get_open_waits([second.run_id])[second.run_id].data


def test_withdrawn_question_can_still_be_answered_at_the_terminal(store_driver: StoreDriver) -> None:
    fence, _ = ask(store_driver)
    assert store_driver.store.questions.withdraw_question(fence, 1)
    assert store_driver.store.questions.answer_question(inside(by=TERMINAL_ACTOR), 1, "") == W
    assert released_data(store_driver, fence) == {"question": 1}

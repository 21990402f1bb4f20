"""Tests for delivering messages to an agent and recording the outcome."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime
from typing import Any
from unittest.mock import Mock

import pytest

from oah.core.model.delivery import InjectionOutcome
from oah.core.model.ids import ClaimToken, DeliveryId, MessageId, SessionId, WorkspaceId
from oah.core.model.message import AgentMessage, MessageMode, MessageState, Sender, WakeMode
from oah.core.model.run import ReadyClass, RunKind
from oah.errors import AgentError, Unavailable
from oah.ports.agent import ResumeInfo, TurnResult, TurnStatus
from oah.ports.store.agent_messages import InjectionReport, RecordedInjections, TakenMessages
from oah.worker.execution import message_delivery
from oah.worker.execution.message_delivery import MessageDeliverer, NextAction
from oah.worker.state.assignments import Assignment
from tests.support.worker_components import build
from tests.support.worker_doubles import Scripted, ScriptedStore, context, fence, started

F = fence()
LETTER = AgentMessage(
    message_id=MessageId("msg_1"),
    workspace_id=WorkspaceId("default"),
    session_id=SessionId("ses_1"),
    seq=1,
    mode=MessageMode.WAIT,
    state=MessageState.QUEUED,
    delivery_id=DeliveryId("dlv_1"),
    attempts=1,
    sender=Sender(by="key:k1"),
    created_at=datetime(2030, 1, 1, tzinfo=UTC),
    payload=b"hello",
)
DONE = TurnStatus.COMPLETED, TurnStatus.FAILED, TurnStatus.CANCELLED, TurnStatus.TIMED_OUT
COMPLETED, FAILED, CANCELLED, TIMED_OUT = DONE


class Warm:
    """Minimal fake agent for message delivery."""

    warm = True

    def __init__(self, **opening: Any) -> None:
        self.resume_info = ResumeInfo(**opening)

    def finish_attempt(self) -> str:
        return "recording"


def assignment(kind: RunKind = RunKind.PROMPT, **session: Any) -> Assignment:
    begun = started(F.session_id, ClaimToken(F.token))
    begun = replace(begun, run=replace(begun.run, kind=kind), session=replace(begun.session, **session))
    return Assignment(begun, F, ReadyClass.INTERACTIVE)


def make_delivery(**answers: Any) -> tuple[MessageDeliverer, Scripted]:
    store = ScriptedStore(
        **{"record_injections": [RecordedInjections((MessageState.ACKED,), 7)], "end_wake": [None], **answers}
    )
    return build(MessageDeliverer, context(store, None)), store


def recorded_injection(store: Scripted) -> InjectionReport:
    [(_, (_, [done]), _)] = [call for call in store.calls if call[0] == "record_injections"]
    assert isinstance(done, InjectionReport)
    return done


@pytest.mark.parametrize(
    ("kind", "result", "typed", "outcome", "over", "after"),
    [
        (RunKind.WAKE, TurnResult(status=COMPLETED, keep_warm=True), True, "confirmed", True, NextAction.NEXT),
        (
            RunKind.WAKE,
            TurnResult(status=COMPLETED, delivery=InjectionOutcome.UNVERIFIED),
            True,
            "unverified",
            True,
            NextAction.NEXT,
        ),
        (
            RunKind.PROMPT,
            TurnResult(status=FAILED, error_code="x", keep_warm=True),
            True,
            "confirmed",
            True,
            NextAction.NEXT,
        ),
        (RunKind.WAKE, TurnResult(status=FAILED, error_code="agent_exited"), True, "unverified", False, NextAction.END),
        (
            RunKind.PROMPT,
            TurnResult(status=FAILED, error_code="agent_exited"),
            True,
            "unverified",
            False,
            NextAction.BACK,
        ),
        (RunKind.PROMPT, TurnResult(status=FAILED, error_code="host_lost"), True, "unverified", False, NextAction.END),
        (RunKind.PROMPT, TurnResult(status=CANCELLED, keep_warm=True), True, "unverified", True, NextAction.END),
        (RunKind.PROMPT, TurnResult(status=CANCELLED, keep_warm=True), False, "failed", False, NextAction.END),
        (RunKind.PROMPT, TurnResult(status=TIMED_OUT), True, "unverified", False, NextAction.END),
        (RunKind.WAKE, TurnResult(status=FAILED, error_code="delivery_failed"), False, "failed", False, NextAction.END),
        (RunKind.WAKE, TurnResult(status=FAILED, error_code="agent_lost"), True, "unverified", False, NextAction.END),
        (RunKind.WAKE, TurnResult(status=FAILED, error_code="agent_lost"), False, "failed", False, NextAction.END),
        (
            RunKind.WAKE,
            TurnResult(status=FAILED, error_code="agent_blocked"),
            True,
            "unverified",
            False,
            NextAction.END,
        ),
    ],
)
def test_turn_result_determines_outcome_and_next_action(
    kind: RunKind, result: TurnResult, typed: bool, outcome: str, over: bool, after: NextAction
) -> None:
    delivery, store = make_delivery()
    given = assignment(kind)
    given.current_message, given.typed = LETTER, typed
    notifications: list[Any] = []
    delivery.on_events = notifications.extend
    assert delivery.finish_turn(given, LETTER, result) is after
    done = recorded_injection(store)
    assert (done.outcome, done.turn_over, done.refused) == (outcome, over, None)
    assert not (done.untried and typed)
    assert given.current_message is None
    assert notifications == [(F.session_id, 7)]


@pytest.mark.parametrize("kind", [RunKind.WAKE, RunKind.PROMPT])
@pytest.mark.parametrize("code", ["token_limit", "provider_authentication", "provider_unavailable"])
def test_turn_without_a_model_ends_the_attempt_and_keeps_the_message(kind, code):
    delivery, store = make_delivery()
    given = assignment(kind)
    given.typed, given.requests = True, Mock(is_stopped=code == "token_limit")
    result = TurnResult(status=FAILED, error_code=code, output="API Error: 429", keep_warm=True)
    assert delivery.finish_turn(given, LETTER, result) is NextAction.END
    assert (recorded_injection(store).turn_over, given.replies) == (False, [])


def test_rejected_message_does_not_block_next() -> None:
    delivery, store = make_delivery()
    given = assignment(RunKind.WAKE)
    result = TurnResult(status=FAILED, error_code="input_too_large", keep_warm=True)
    assert delivery.finish_turn(given, LETTER, result) is NextAction.NEXT
    assert recorded_injection(store).refused == "input_too_large"


def test_user_draft_does_not_consume_delivery_attempt() -> None:
    result = TurnResult(status=FAILED, error_code="composer_not_empty", keep_warm=True)
    delivery, store = make_delivery()
    assert delivery.finish_turn(assignment(RunKind.WAKE), LETTER, result) is NextAction.END
    assert (recorded_injection(store).untried, store.called("end_wake")) == (True, 1)
    delivery, store = make_delivery()
    given = assignment()
    assert delivery.finish_turn(given, LETTER, result) is NextAction.NEXT
    assert (given.may_have_messages, store.called("end_wake")) == (False, 0)


def test_store_outage_stops_fetching_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(message_delivery, "MAX_WRITE_ATTEMPTS", 1)
    unavailable = Unavailable("away")
    delivery, store = make_delivery(record_injections=[unavailable], take_messages=[unavailable])
    given = assignment(RunKind.WAKE)
    assert delivery.finish_turn(given, LETTER, TurnResult(status=COMPLETED, keep_warm=True)) is NextAction.NEXT
    assert delivery.take_next(given) is False
    assert given.may_have_messages is False
    assert delivery.take_next(given) is False
    assert store.called("take_messages") == 1


def test_messages_are_fetched_one_at_a_time() -> None:
    delivery, store = make_delivery(take_messages=[TakenMessages((LETTER,), 3), TakenMessages()])
    given = assignment(unsettled=1)
    delivery.begin(given, Warm(), "warm")  # type: ignore[arg-type]
    assert delivery.take_next(given)
    assert given.current_message == LETTER
    assert not delivery.take_next(given)
    assert given.current_message is None
    assert store.called("take_messages") == 2


def test_session_without_messages_skips_query() -> None:
    delivery, store = make_delivery()
    given = assignment()
    delivery.begin(given, Warm(), "warm")  # type: ignore[arg-type]
    assert not delivery.take_next(given)
    assert store.calls == []


def test_messages_for_lost_conversation_are_not_delivered() -> None:
    delivery, store = make_delivery(dead_letter_pending_messages=[9])
    lost = Warm(reason="home_lost", resumable=True)
    with pytest.raises(AgentError) as error:
        delivery.begin(assignment(RunKind.WAKE, unsettled=1), lost, "fresh")  # type: ignore[arg-type]
    assert error.value.code == "session_unrecoverable"
    given = assignment(unsettled=1)
    delivery.begin(given, lost, "fresh")  # type: ignore[arg-type]
    assert given.may_have_messages is False
    first = assignment(unsettled=1)
    delivery.begin(first, Warm(reason="first", resumable=True), "fresh")  # type: ignore[arg-type]
    assert first.may_have_messages is True
    assert store.called("dead_letter_pending_messages") == 2


@pytest.mark.parametrize(
    ("session", "warm", "nothing"),
    [
        ({"unsettled": 0}, True, True),
        ({"unsettled": 1, "wake": WakeMode.EAGER}, False, False),
        ({"unsettled": 1, "wake": WakeMode.LAZY}, True, False),
        ({"unsettled": 1, "wake": WakeMode.LAZY}, False, True),
    ],
)
def test_unnecessary_wake_starts_no_agent(session: dict[str, Any], warm: bool, nothing: bool) -> None:
    delivery, store = make_delivery()
    assert delivery.skip_wake(assignment(RunKind.WAKE, **session), warm=warm) is nothing
    assert store.called("end_wake") == nothing
    assert delivery.skip_wake(assignment(unsettled=0), warm=False) is False


def test_an_interpreter_is_not_started_for_messages() -> None:
    store = ScriptedStore(dead_letter_pending_messages=[4], end_wake=[None])
    delivery = build(MessageDeliverer, context(store, None, takes_messages=lambda profile: False))
    assert delivery.skip_wake(assignment(RunKind.WAKE, unsettled=1, wake=WakeMode.EAGER), warm=True)
    assert store.calls[0][2] == {"code": "agent_takes_no_messages"}


def test_wake_result_joins_replies_in_order() -> None:
    delivery, _ = make_delivery()
    given = assignment(RunKind.WAKE)
    given.replies = ["one", "two"]
    result = delivery.summarize_wake(given, Warm())  # type: ignore[arg-type]
    assert (result.status, result.output, result.keep_warm, result.recording) == (
        COMPLETED,
        "one\n\ntwo",
        True,
        "recording",
    )
    assert delivery.build_turn_options(given, LETTER)["one_line"] is True

"""Tests for delivering messages to an agent and recording the outcome."""

from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

import pytest

from oah.core.model.ids import ClaimToken, DeliveryId, MessageId, SessionId, WorkspaceId
from oah.core.model.messaging.delivery import InjectionOutcome
from oah.core.model.messaging.message import AgentMessage, MessageMode, MessageState, Sender, WakeMode
from oah.core.model.runs.run import ReadyClass, RunKind
from oah.errors import AgentError, Unavailable
from oah.ports.agent import ResumeInfo, TurnResult, TurnStatus
from oah.ports.store.messaging.agent_messages import InjectionReport, RecordedInjections
from oah.ports.telemetry import NullTelemetry
from oah.worker.execution import message_delivery
from oah.worker.execution.message_delivery import Inbox, MessageDeliverer, NextAction
from oah.worker.state.assignments import Assignment
from tests.support import eventually
from tests.support.mocks.worker_doubles import Scripted, ScriptedStore, fence, started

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


def make_inbox(kind=RunKind.PROMPT, session=None, *, takes_messages=True, on_events=lambda events: None, **answers):
    begun = started(F.session_id, ClaimToken(F.token))
    begun = replace(begun, run=replace(begun.run, kind=kind), session=replace(begun.session, **session or {}))
    store = ScriptedStore(
        **{"record_injections": [RecordedInjections((MessageState.ACKED,), 7)], "end_wake": [None], **answers}
    )
    deliverer = MessageDeliverer(store.agent_messages, NullTelemetry(), 5, on_events)
    return Inbox(
        deliverer, Assignment(begun, F, ReadyClass.INTERACTIVE), takes_messages=takes_messages, once=False
    ), store


def recorded_injection(store: Scripted) -> InjectionReport:
    """Return the latest report."""
    return [arguments[1][0] for name, arguments, _ in store.calls if name == "record_injections"][-1]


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
    notifications: list[Any] = []
    inbox, store = make_inbox(kind, on_events=notifications.extend)
    if typed:
        inbox.record_typing(LETTER, InjectionOutcome.UNVERIFIED)
        eventually(lambda: notifications)
    assert inbox.finish_turn(LETTER, result) is after
    done = recorded_injection(store)
    assert (done.outcome, done.turn_over, done.refused) == (outcome, over, None)
    assert not (done.untried and typed)
    assert notifications == [(F.session_id, 7)] * (1 + typed)


@pytest.mark.parametrize("kind", [RunKind.WAKE, RunKind.PROMPT])
@pytest.mark.parametrize("code", ["token_limit", "provider_authentication", "provider_unavailable"])
def test_turn_without_a_model_ends_the_attempt_and_keeps_the_message(kind, code):
    inbox, store = make_inbox(kind)
    result = TurnResult(status=FAILED, error_code=code, output="API Error: 429", keep_warm=True)
    assert inbox.finish_turn(LETTER, result, is_limited=code == "token_limit") is NextAction.END
    assert (recorded_injection(store).turn_over, inbox.replies) == (False, [])


def test_rejected_message_does_not_block_next() -> None:
    inbox, store = make_inbox(RunKind.WAKE)
    result = TurnResult(status=FAILED, error_code="input_too_large", keep_warm=True)
    assert inbox.finish_turn(LETTER, result) is NextAction.NEXT
    assert recorded_injection(store).refused == "input_too_large"


@pytest.mark.parametrize(("kind", "action"), [(RunKind.WAKE, NextAction.END), (RunKind.PROMPT, NextAction.SKIP)])
def test_user_draft_does_not_consume_delivery_attempt(kind, action) -> None:
    inbox, store = make_inbox(kind)
    result = TurnResult(status=FAILED, error_code="composer_not_empty", keep_warm=True)
    assert inbox.finish_turn(LETTER, result) is action
    assert (recorded_injection(store).untried, store.called("end_wake")) == (True, kind is RunKind.WAKE)


def test_store_outage_stops_fetching_messages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(message_delivery, "MAX_WRITE_ATTEMPTS", 1)
    down = [Unavailable("away")]
    inbox, _ = make_inbox(RunKind.WAKE, record_injections=down, take_messages=down, dead_letter_pending_messages=down)
    assert inbox.finish_turn(LETTER, TurnResult(status=COMPLETED, keep_warm=True)) is NextAction.NEXT
    assert (inbox.take(), inbox.open(ResumeInfo(), "fresh")) == (None, False)


def test_session_without_messages_skips_query() -> None:
    inbox, store = make_inbox()
    assert (inbox.open(ResumeInfo(), "warm"), store.calls) == (False, [])


def test_messages_for_lost_conversation_are_not_delivered() -> None:
    lost = ResumeInfo(reason="home_lost", resumable=True)
    wake, _ = make_inbox(RunKind.WAKE, {"unsettled": 1}, dead_letter_pending_messages=[9])
    with pytest.raises(AgentError) as error:
        wake.open(lost, "fresh")
    assert error.value.code == "session_unrecoverable"
    inbox, store = make_inbox(session={"unsettled": 1}, dead_letter_pending_messages=[9])
    assert (inbox.open(lost, "fresh"), inbox.open(replace(lost, reason="first"), "fresh")) == (False, True)
    assert store.called("dead_letter_pending_messages") == 1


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
    inbox, store = make_inbox(RunKind.WAKE, session)
    assert inbox.skip_wake(warm=warm) is nothing
    assert store.called("end_wake") == nothing
    assert make_inbox()[0].skip_wake(warm=False) is False


def test_an_interpreter_is_not_started_for_messages() -> None:
    session = {"unsettled": 1, "wake": WakeMode.EAGER}
    inbox, store = make_inbox(RunKind.WAKE, session, takes_messages=False, dead_letter_pending_messages=[4])
    assert inbox.skip_wake(warm=True)
    assert store.calls[0][2] == {"code": "agent_takes_no_messages"}

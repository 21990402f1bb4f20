"""Tests for folding log events into a turn, for deciding its end, and for answering dialogs that have no rule."""

from dataclasses import replace

import pytest

from oah.core.dialogue.config.signals import EVENTS, Signal
from oah.core.dialogue.input.answer_keys import AnswerKeys, build_answer_keys
from oah.core.dialogue.input.injection import InjectionRules
from oah.core.dialogue.screens import turn
from oah.core.dialogue.screens.classify import Composer, ScreenClassification, ScreenState, classify_screen
from oah.core.dialogue.terminal.screen import Screen
from oah.core.dialogue.turn_log import TurnLog
from oah.core.model.providers.usage import Usage
from tests.golden.replay import rules_of


def event(kind: str, **values: object) -> Signal:
    return Signal(kind, values)


def fold(*signals: Signal) -> TurnLog:
    log = TurnLog()
    for signal in (event("prompt", text="go"), *signals):
        log.apply(signal)
    return log


def test_commentary_is_streamed_but_is_not_the_reply() -> None:
    log = fold(event("message", text="Looking."), event("end"), event("tool_start", id="1", name="ls"))
    assert not log.ended
    log.apply(event("tool_end", id="1"))
    log.apply(event("message", text="Done."))
    assert (log.reply, log.take_text()) == ("Done.", "Looking.\n\nDone.")
    assert [step.kind for step in log.take_steps() if step.outcome] == ["model", "tool", "model"]


def test_steered_turn_keeps_both_replies() -> None:
    log = fold(event("message", text="a"), event("end"), event("prompt", text="more"), event("message", text="b"))
    assert log.reply == "a\n\nb"


def test_repeated_warning_is_kept_once() -> None:
    warning = event("warning", text=["no ", "server"])
    assert fold(warning, warning, event("warning")).warnings == ["no server"]


def test_turn_stopped_at_a_refusal_until_the_model_speaks_again() -> None:
    log = fold(event("message", text="I will fix it."), event("tool_end", id="1", name="rm", denied=True))
    assert (log.stopped_at_refusal, log.reply) == (True, "I will fix it.")
    log.apply(event("message", text="I may not."))
    assert not log.stopped_at_refusal


def test_successful_retry_clears_the_error() -> None:
    log = fold(event("error", status=429), event("message", text="ok"))
    assert (log.error, [step.outcome for step in log.take_steps() if step.outcome]) == (None, ["failed", "completed"])


def test_usage_counts_each_call_once_and_leaves_unknowns_null() -> None:
    call = event("usage", id="1", input=[1, 2, None], cost=0)
    assert fold(call, call, event("usage", input=4)).usage == Usage(input_tokens=7)


@pytest.mark.parametrize("value", [None, True, -1, float("nan"), 10**400, {"a": 1}, [[None]]], ids=range(7))
def test_values_of_the_wrong_type_give_no_reply_or_tokens(value: object) -> None:
    log = fold(*(Signal(name, dict.fromkeys(fields.split(), value)) for name, (fields, _) in EVENTS.items()))
    assert (log.reply, log.usage.total_tokens) == ("", None)


@pytest.mark.parametrize(
    ("state", "ended", "log_quiet", "quiet", "over"),
    [
        ("ready", True, 1, 1, True),
        ("ready", True, 0.1, 1, False),
        ("ready", False, 90, 1, False),  # A retry countdown covers the busy indicator.
        ("ready", False, 11, 11, True),
        ("working", True, 90, 0.1, False),
        ("working", True, 11, 11, True),  # The reply quotes a busy indicator.
        ("working", False, 90, 90, False),
        ("asking", True, 90, 90, False),
    ],
)
def test_end_of_a_logged_turn(state: str, ended: bool, log_quiet: float, quiet: float, over: bool) -> None:
    rules = turn.TurnRules()
    assert (
        turn.is_logged_turn_over(ScreenState(state), ended=ended, log_quiet=log_quiet, quiet=quiet, rules=rules) is over
    )


@pytest.mark.parametrize(
    ("events", "final"),
    [
        ("end idle", True),
        ("end", False),
        ("idle end", False),
        ("end idle begin", False),
        ("end idle prompt end", False),
        ("error idle", False),
        ("tool_end end idle", False),
    ],
)
def test_only_a_confirmed_end_without_tools_shortens_the_wait(events: str, final: bool) -> None:
    log = fold(*(event(name, id="1", name="ls", text="more") for name in events.split()))
    over = turn.is_logged_turn_over(
        ScreenState.READY, ended=log.ended, final=log.is_final, log_quiet=0.3, quiet=0.3, rules=turn.TurnRules()
    )
    assert over is final


def test_hint_in_the_composer_does_not_keep_a_turn_running() -> None:
    reading = ScreenClassification(ScreenState.READY, Composer(1, 1, "Send a message"))
    _, status = turn.evaluate_turn(
        turn.TurnState(0, worked=True), reading, answered=False, now=11, rules=turn.TurnRules()
    )
    assert status == turn.TurnFinished()


def test_unknown_dialog_is_answered_by_menu_or_by_key_names() -> None:
    lines = ("─" * 40, "  Switch modes?", "", "  ❯ Yes, switch", "    No, keep it", "", "  enter to confirm")
    dialog = classify_screen(Screen(lines, 100), rules_of("claude-code").screen).dialog
    assert [choice.words for choice in dialog.choices] == ["Yes, switch", "No, keep it"]
    rules, free = InjectionRules(), replace(dialog.question, choices=(), free=True)
    assert build_answer_keys(dialog.question, "no", {}, rules, dialog.menu) == AnswerKeys(key=b"\r", moves=(b"\x1b[B",))
    assert build_answer_keys(free, "<up><Enter>", {}, rules) == AnswerKeys(moves=(b"\x1b[A", b"\r"))

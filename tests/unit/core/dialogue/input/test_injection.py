"""Tests for sanitizing, typing, submitting and verifying terminal input."""

import dataclasses
from datetime import timedelta
from typing import cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.adapters.agents.profiles import load_profiles
from oah.adapters.agents.terminal.matching import compile_re2
from oah.core.dialogue.config.screen_profile import parse_screen_profile
from oah.core.dialogue.input.answer_keys import AnswerKeys, build_answer_keys
from oah.core.dialogue.input.injection import (
    MAX_LINE_BYTES,
    PASTE_BEGIN,
    PASTE_END,
    InjectionAction,
    InjectionEnded,
    InjectionPlan,
    InjectionRules,
    InjectionState,
    InputRejection,
    Phase,
    ScreenObservation,
    Submit,
    Wait,
    advance_injection,
    is_shown,
    is_staged,
    plan_injection,
    sanitize_input,
)
from oah.core.dialogue.screens.classify import Composer, ScreenClassification, ScreenState, classify_screen
from oah.core.model.messaging.delivery import InjectionOutcome
from oah.core.model.runs.question import Choice, DialogKind, Question
from oah.core.policy.messaging.input_backoff import InputBackoff, update_backoff
from tests.support.samples.screens import ASKS, RULES, composed, pattern, screen

PASTED = InjectionRules(commands="/!", placeholders=(pattern(r"\[Pasted text #\d+(?: \+(\d+) lines)?\]"),))


def planned(text: str, rules: InjectionRules = PASTED, *, bracketed: bool = True, **more: bool) -> InjectionPlan:
    made = plan_injection(text, rules, bracketed=bracketed, **more)
    assert isinstance(made, InjectionPlan), made
    return made


def refused(text: str, rules: InjectionRules = PASTED, *, bracketed: bool = True, **more: bool) -> str:
    made = plan_injection(text, rules, bracketed=bracketed, **more)
    assert isinstance(made, InputRejection)
    return made.code


@given(st.text())
def test_sanitizing_removes_only_control_characters(text: str) -> None:
    clean = sanitize_input(text)
    assert not any(char < " " and char not in "\n\t" for char in clean)
    assert not any("\x7f" <= char <= "\x9f" for char in clean)
    lines = text.replace("\r\n", "\n").replace("\r", "\n")
    assert clean == "".join(char for char in lines if char in "\n\t" or not (char < " " or "\x7f" <= char <= "\x9f"))
    assert sanitize_input(clean) == clean


@given(st.text(min_size=1))
def test_paste_body_contains_no_escape_or_return(text: str) -> None:
    made = plan_injection(text, InjectionRules(), bracketed=True)
    if isinstance(made, InjectionPlan):
        assert made.data.startswith(PASTE_BEGIN)
        assert made.data.endswith(PASTE_END)
        body = made.data[len(PASTE_BEGIN) : -len(PASTE_END)]
        assert b"\x1b" not in body
        assert b"\r" not in body
        assert body.decode() == made.text


def test_embedded_paste_terminator_is_neutralized() -> None:
    assert planned("a\x1b[201~\rrm -rf /\r").data == PASTE_BEGIN + b"a[201~\nrm -rf /" + PASTE_END


@pytest.mark.parametrize(
    "text", ["/clear", " /clear", "\t/clear", "\u200b/clear", "\ufeff/clear", "\x1b/clear", "\n/clear", "!ls"]
)
def test_command_prefix_requires_command_flag(text: str) -> None:
    assert refused(text) == "command_refused"
    assert planned(text, command=True).text.endswith(text[-5:])


@pytest.mark.parametrize("text", ["exit", " Exit\n", "\tEXIT ", "say  bye"])
def test_command_word_requires_command_flag(text: str) -> None:
    rules = dataclasses.replace(PASTED, words=("exit", "say bye"), guard=" ")
    assert refused(text, rules) == "command_refused"
    assert planned(text, rules, command=True).text
    assert planned(f"{text} now", rules).text


def test_guard_is_prepended_to_command_prefix() -> None:
    assert planned(" /clear", dataclasses.replace(PASTED, guard="- ")).text == "- /clear"
    assert planned("not /clear", dataclasses.replace(PASTED, guard="- ")).text == "not /clear"


@pytest.mark.parametrize("name", ["aider", "copilot", "gemini", "pi", "qwen"])
def test_built_in_profile_escapes_a_leading_slash_and_refuses_other_commands(name: str) -> None:
    profile = load_profiles()[name]
    rules = parse_screen_profile(profile.tables, compile_re2, source=profile.source).injection
    assert [planned(text, rules).text for text in ("/start", " \u200b/quit")] == ["\\/start", "\\/quit"]
    assert planned("/quit", rules, command=True).text == "/quit"
    assert refused("!ls", rules) == "command_refused"


def test_untypable_input_is_rejected_up_front() -> None:
    assert refused(" \x1b\x07 ") == "input_rejected"
    assert refused("one\ntwo", bracketed=False) == "input_rejected"
    assert planned("one\n", bracketed=False).data == b"one"
    plain = InjectionRules(multiline=True)
    assert planned("one\ntwo", plain, bracketed=False).data == b"one\rtwo"
    assert planned("x" * MAX_LINE_BYTES, plain, bracketed=False, canonical=True).data == b"x" * MAX_LINE_BYTES
    assert refused("x" * (MAX_LINE_BYTES + 1), plain, bracketed=False, canonical=True) == "line_too_long"
    assert planned("x" * (MAX_LINE_BYTES + 1), plain, bracketed=False).text


def test_tab_becomes_spaces_in_unbracketed_raw_mode() -> None:
    assert planned("a\tb", bracketed=False).data == b"a    b"
    assert planned("a\tb", bracketed=False, canonical=True).data == b"a\tb"
    assert planned("a\tb").data == PASTE_BEGIN + b"a\tb" + PASTE_END


def test_the_pause_grows_with_the_text_up_to_a_second() -> None:
    assert planned("x").pause < timedelta(seconds=0.1)
    assert timedelta(seconds=0.2) < planned("x" * 17_000).pause < timedelta(seconds=0.3)
    assert planned("x" * 900_000).pause == timedelta(seconds=1)


# Input visibility


@pytest.mark.parametrize(
    ("text", "draft", "staged"),
    [
        ("hello there", "hello there", True),
        ("hello there", "hello\nthere", True),
        ("hello there", "", False),
        ("hello there", "hello", False),
        ("one\n" * 20 + "the very end of it", "the very end of it", True),
        ("one\n" * 20 + "end", "something else and the end", False),
        ("row\n" * 330, "[Pasted text #1 +330 lines]", True),
        ("row\n" * 330, "[Pasted text #2 +7 lines]", False),
        ("a\nb", "[Pasted text #1]", True),
        ("🙂🙂", "🙂🙂", True),
    ],
)
def test_staged_draft_matches_text_or_paste_placeholder(text: str, draft: str, staged: bool) -> None:
    assert is_staged(text, Composer(0, 0, draft), PASTED) is staged


def test_text_before_mark_does_not_count_as_echo() -> None:
    before = screen("$ hello\nhello\n$ ")
    assert is_shown("hello", before, 0)
    assert not is_shown("hello", before, 2)


# Delivery


class DeliveryDriver:
    """Advance one delivery step by step."""

    def __init__(self, text: str = "hello", rules: InjectionRules = PASTED, *, live: bool = False) -> None:
        self.rules = rules
        self.delivery = InjectionState(planned(text, rules), 0.0, live=live)

    def at(self, now: float, reading: ScreenClassification, **more: bool) -> InjectionAction:
        self.delivery, made = advance_injection(
            self.delivery, ScreenObservation(reading, **more), now=now, rules=self.rules
        )
        return made


EMPTY, STAGED = classify_screen(composed(), RULES), classify_screen(composed("hello"), RULES)
WORKS = classify_screen(composed(above="esc to interrupt"), RULES)
WORKS_STAGED = classify_screen(composed("hello", above="esc to interrupt"), RULES)
DIALOG, NOTHING = classify_screen(screen(ASKS), RULES), ScreenClassification(ScreenState.UNRECOGNISED)


def test_delivery_is_staged_submitted_then_confirmed() -> None:
    course = DeliveryDriver()
    assert course.at(0.01, EMPTY) == Wait()
    assert course.at(0.02, STAGED) == Wait()
    assert course.at(0.1, STAGED) == Submit()
    assert course.at(0.2, STAGED) == Wait()
    assert course.at(0.3, EMPTY) == InjectionEnded(InjectionOutcome.CONFIRMED)


def test_invisible_input_is_not_submitted() -> None:
    course = DeliveryDriver()
    assert course.at(4.9, EMPTY) == Wait()
    assert cast(InjectionEnded, course.at(5.1, EMPTY)).outcome is InjectionOutcome.FAILED
    assert cast(InjectionEnded, DeliveryDriver().at(0.1, DIALOG)).outcome is InjectionOutcome.FAILED
    assert course.delivery.pressed == 0


def test_retry_repeats_only_submit_key() -> None:
    course = DeliveryDriver()
    assert course.at(0.1, STAGED) == Submit()
    assert [course.at(at, STAGED) for at in (1.2, 1.5, 2.3, 3.4)] == [Submit(), Wait(), Submit(), Wait()]
    ended = cast(InjectionEnded, course.at(5.2, STAGED))
    assert ended.outcome is InjectionOutcome.FAILED
    assert "submit key" in ended.reason


def test_busy_state_or_dialog_confirms_delivery() -> None:
    for reading in (WORKS, DIALOG):
        course = DeliveryDriver()
        course.at(0.1, STAGED)
        assert course.at(0.2, reading) == InjectionEnded(InjectionOutcome.CONFIRMED)


def test_busy_state_does_not_confirm_mid_turn_delivery() -> None:
    course = DeliveryDriver(live=True)
    assert course.at(0.1, WORKS_STAGED) == Submit()
    assert course.at(0.3, WORKS_STAGED) == Wait()
    assert course.at(0.4, WORKS) == InjectionEnded(InjectionOutcome.CONFIRMED), "the composer is empty"
    course = DeliveryDriver(live=True)
    course.at(0.1, WORKS_STAGED)
    assert course.at(0.3, ScreenClassification(ScreenState.WORKING)) == Wait()


def test_text_left_in_composer_is_not_confirmed() -> None:
    course = DeliveryDriver()
    course.at(0.1, STAGED)
    assert course.at(0.3, WORKS_STAGED) == Wait()


def test_unrecognised_screen_after_submit_is_unverified() -> None:
    course = DeliveryDriver()
    course.at(0.1, STAGED)
    assert course.at(4.0, NOTHING) == Wait()
    assert cast(InjectionEnded, course.at(5.2, NOTHING)).outcome is InjectionOutcome.UNVERIFIED


BLIND = InjectionRules(blind=True)


def test_blind_delivery_is_confirmed_by_echo_and_output() -> None:
    course = DeliveryDriver(rules=BLIND)
    assert course.at(0.1, NOTHING, shown=True) == Submit()
    assert course.at(0.2, NOTHING, shown=True) == Wait()
    assert course.at(0.3, NOTHING, shown=True, moved=True) == InjectionEnded(InjectionOutcome.CONFIRMED)


def test_blind_delivery_without_echo_is_unverified() -> None:
    course = DeliveryDriver(rules=BLIND)
    assert course.at(0.5, NOTHING) == Wait()
    assert course.at(1.1, NOTHING) == Submit()
    assert course.at(2.5, NOTHING, moved=True) == Wait()
    assert cast(InjectionEnded, course.at(6.2, NOTHING)).outcome is InjectionOutcome.UNVERIFIED
    assert (course.delivery.pressed, course.delivery.phase) == (1, Phase.SUBMITTING)


# --- answers ---

QUESTION = Question(
    name="permission", kind=DialogKind.PERMISSION, text="?", choices=(Choice("1", "Yes"), Choice("2", "No"))
)


def test_dialog_answer_maps_to_keystrokes() -> None:
    assert build_answer_keys(QUESTION, "yes", {}, PASTED) == AnswerKeys(key=b"1")
    assert build_answer_keys(QUESTION, "No", {"permission": {"2": "\x1b"}}, PASTED) == AnswerKeys(key=b"\x1b")
    assert build_answer_keys(QUESTION, "maybe", {}, PASTED) is None
    free = dataclasses.replace(QUESTION, free=True)
    assert build_answer_keys(free, "may\x1b[201~be\n so\r", {}, PASTED) == AnswerKeys(b"may[201~be so", b"\r")


# Throttling


@pytest.mark.parametrize(
    ("outcomes", "delay_ms"),
    [
        ("", 100),
        ("F", 100),
        ("FF", 200),
        ("FFF", 500),
        ("FFFFFFFF", 5000),
        ("FFFFFSSS", 1000),
        ("FFFSSUS", 500),
        ("FFFSSS", 250),
        ("FFFSSSSSS", 125),
        ("SSSSSS", 100),
        ("FFFSFSS", 100),
    ],
)
def test_throttle_delay_adapts_to_outcomes(outcomes: str, delay_ms: int) -> None:
    throttle = InputBackoff()
    for letter in outcomes:
        throttle = update_backoff(
            throttle,
            {"S": InjectionOutcome.CONFIRMED, "F": InjectionOutcome.FAILED, "U": InjectionOutcome.UNVERIFIED}[letter],
        )
    assert throttle.delay == timedelta(milliseconds=delay_ms)

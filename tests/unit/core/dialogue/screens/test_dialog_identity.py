"""Tests for dialog identity, which ignores timers, spinners and the selection marker."""

import dataclasses
import tomllib
from datetime import timedelta
from importlib.resources import files
from types import SimpleNamespace

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from oah.adapters.agents.drivers.pending_question import PendingQuestion
from oah.adapters.agents.terminal.matching import compile_re2
from oah.core.dialogue.config.screen_profile import parse_screen_profile
from oah.core.dialogue.screens.classify import (
    Dialog,
    DialogRule,
    ScreenClassification,
    ScreenState,
    classify_screen,
    is_dialog_still_shown,
    is_same_dialog,
)
from oah.core.dialogue.screens.turn import (
    NeedsAnswer,
    TurnInProgress,
    TurnRules,
    TurnState,
    evaluate_turn,
    track_dialog,
)
from oah.core.dialogue.terminal.screen import Screen
from oah.core.model.runs.question import DialogKind
from tests.support.clock import ManualClock
from tests.support.examples import examples
from tests.support.samples.screens import RULES, pattern, screen

FEW = examples(60)

FRAMED = DialogRule(
    name="permission",
    kind=DialogKind.PERMISSION,
    lines=(pattern("Do you want to proceed"),),
    choice=pattern(r"^\W*(\d)\. (.*)$"),
    top=pattern("^╭─{20,}"),
    inside=pattern("^│"),
    end=pattern("^╰─{20,}"),
)
CHOICES = ("Yes", "Yes, and do not ask again", "No, and say why")


def draw_dialog(*above: str, choices: tuple[str, ...] = CHOICES, marked: int = 1, below: tuple[str, ...] = ()) -> str:
    rows = [*above, *[f"{'❯' if n == marked else ' '} {n}. {words}" for n, words in enumerate(choices, 1)], *below]
    return "\n".join([f"╭{'─' * 60}╮", *[f"│ {row:<58} │" for row in rows], f"╰{'─' * 60}╯"])


def classify_text(text: str, rule: DialogRule = FRAMED) -> ScreenClassification:
    return classify_screen(screen(text, rows=40), dataclasses.replace(RULES, dialogs=(rule,)))


def dialog(*above: str, title: str = "Do you want to proceed?", rule: DialogRule = FRAMED, **more: object) -> Dialog:
    found = classify_text(draw_dialog(title, *above, **more), rule).dialog  # type: ignore[arg-type]
    assert found is not None
    return found


COMMAND = "  rm -r build"
CLOCKS = (
    "Continuing in {} s…",
    "Continuing in {}",
    "⠋ Auto-accepting in {} seconds...",
    "(auto-approve in {}s)",
    "This dialog closes in {}s unless you press a key",
    "Will continue automatically in {} seconds",
    "Times out in 0:{:02}",
    "{} s left",
    "Time remaining: {}s",
)
GROWING = ("Waiting for you… {}s", "Elapsed: {} s", "✻ Waiting for approval ({}s)", "Esc to cancel · {}s")


@FEW
@given(st.sampled_from(CLOCKS), st.integers(1, 59), st.integers(0, 58))
def test_decreasing_countdown_is_same_dialog(clock: str, more: int, less: int) -> None:
    assume(less < more)
    before, after = dialog(COMMAND, clock.format(more)), dialog(COMMAND, clock.format(less))
    assert is_same_dialog(before, after)
    assert not is_same_dialog(after, before)
    assert not is_same_dialog(before, dialog("  rm -r other", clock.format(less)))
    assert not is_same_dialog(before, dialog(COMMAND, clock.format(less), choices=CHOICES[:2]))
    assert not is_same_dialog(before, dialog(COMMAND))


@FEW
@given(st.sampled_from(GROWING), st.integers(0, 9_999), st.integers(0, 9_999))
def test_elapsed_timer_is_ignored(clock: str, one: int, other: int) -> None:
    spot = "below" if clock.startswith("Esc") else "above"
    first, second = ((clock.format(n),) for n in (one, other))
    if spot == "below":
        assert is_same_dialog(dialog(COMMAND, below=first), dialog(COMMAND, below=second))
    else:
        assert is_same_dialog(dialog(COMMAND, *first), dialog(COMMAND, *second))


@FEW
@given(st.sampled_from("⠋⠙⠹⠸✻✽✶◐◓"), st.sampled_from("⠋⠙⠹⠸✻✽✶◐◓"), st.integers(1, 3))
def test_spinner_and_selection_marker_are_ignored(one: str, other: str, marked: int) -> None:
    assert is_same_dialog(dialog(COMMAND, f"{one} Thinking about it"), dialog(COMMAND, f"{other} Thinking about it"))
    assert is_same_dialog(dialog(COMMAND), dialog(COMMAND, marked=marked))


@FEW
@given(st.integers(0, 99), st.integers(0, 99))
def test_parenthesized_timer_in_title_or_choice_is_ignored(one: int, other: int) -> None:
    titles = [f"Do you want to proceed? ({n}s)" for n in (one, other)]
    assert is_same_dialog(dialog(COMMAND, title=titles[0]), dialog(COMMAND, title=titles[1]))
    choices = [(f"Yes (auto in {n} s)", "No") for n in (one, other)]
    assert is_same_dialog(dialog(COMMAND, choices=choices[0]), dialog(COMMAND, choices=choices[1]))
    assert not is_same_dialog(
        dialog(COMMAND, choices=choices[0]), dialog(COMMAND, choices=(f"No (auto in {one} s)", "No"))
    )


def seconds(of: float) -> timedelta:
    return timedelta(seconds=of)


@pytest.mark.parametrize("clock", [each for each in CLOCKS if "0:" not in each])
def test_countdown_faster_than_real_time_is_new_dialog(clock: str) -> None:
    """With consecutive approvals for the same command, the first answer must not apply to the second."""
    nine, five = (dialog(COMMAND, clock.format(left)) for left in (9, 5))
    assert is_same_dialog(nine, five, passed=seconds(4))
    assert is_same_dialog(nine, five, passed=seconds(2))
    assert not is_same_dialog(nine, five, passed=seconds(0.5))
    assert is_same_dialog(nine, five, passed=seconds(11))
    assert not is_same_dialog(nine, five, passed=seconds(13))
    assert is_same_dialog(nine, nine, passed=seconds(99))


@pytest.mark.parametrize("spot", ["title", "choice", "below", "row", "waits"])
def test_timer_change_is_bounded_by_elapsed_time(spot: str) -> None:
    def shown(at: int) -> Dialog:
        match spot:
            case "title":
                return dialog(COMMAND, title=f"Do you want to proceed? ({at}s)")
            case "choice":
                return dialog(COMMAND, choices=(f"Yes (auto in {at} s)", "No"))
            case "below":
                return dialog(COMMAND, below=(f"Esc to cancel · {at}s",))
            case "row":
                return dialog(COMMAND, f"Elapsed: {at} s")
            case _:
                return dialog(COMMAND, f"✻ Waiting for approval ({at}s)")

    for one, other in ((2, 10), (10, 2)):
        assert is_same_dialog(shown(one), shown(other), passed=seconds(8))
        assert not is_same_dialog(shown(one), shown(other), passed=seconds(1))


def test_minute_timer_may_advance_by_one_minute() -> None:
    one, other = (dialog(COMMAND, f"Waiting for you… {minutes}m") for minutes in (4, 5))
    assert is_same_dialog(one, other, passed=seconds(1))
    assert not is_same_dialog(one, dialog(COMMAND, "Waiting for you… 7m"), passed=seconds(1))


def test_free_text_dialog_checks_countdown() -> None:
    rule = dataclasses.replace(FRAMED, kind=DialogKind.QUESTION, free=True, choice=None)
    one, typed, soon, reopened = (
        dialog(f"Continuing in {left} s…", f"answer: {text}", choices=(), rule=rule)
        for left, text in ((9, ""), (7, "blue"), (3, ""), (12, ""))
    )
    assert is_same_dialog(one, typed, passed=seconds(2))
    assert not is_same_dialog(one, soon, passed=seconds(1))
    assert not is_same_dialog(one, reopened)
    clock = dialog("Continuing in 8 s…", "answer: Elapsed: 5 s", choices=(), rule=rule)
    assert is_same_dialog(one, clock, passed=seconds(1))


class FakeDialogTerminal:
    """Minimal terminal that displays a dialog."""

    def __init__(self, now: Dialog) -> None:
        self.model, self.terminal = SimpleNamespace(changes=0), SimpleNamespace(pressed_at=float("-inf"))
        self.key_at = float("-inf")
        self.dialog = now

    def shows(self, now: Dialog) -> None:
        self.model.changes += 1
        self.dialog = now

    def classify(self) -> ScreenClassification:
        return ScreenClassification(ScreenState.ASKING, None, self.dialog)

    def capture(self) -> Screen:
        return screen(self.dialog.text)


def test_question_closes_when_identical_dialog_replaces_it(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = ManualClock()
    monkeypatch.setattr("oah.adapters.agents.drivers.pending_question.time", clock)
    counted = [dialog(COMMAND, f"Continuing in {left} s…") for left in range(60)]
    shown = FakeDialogTerminal(counted[59])
    asked = PendingQuestion(shown)  # type: ignore[arg-type]
    asked.track(counted[59])
    asked.question = counted[59].question
    clock.seconds += 30
    assert asked.matches_screen()
    for left in range(58, 30, -1):
        clock.seconds += 1
        shown.shows(counted[left])
        assert asked.matches_screen()
    clock.seconds += 1
    shown.shows(counted[20])
    assert not asked.matches_screen() and not asked.is_pending()


ORDERS = (
    "kill {}",
    "kill -9 {}",
    "sleep {}s",
    "sleep {} s",
    "timeout: {}s",
    "timeout {}s make",
    "Cancel the meeting in {} minutes",
    "Shut the server down in {} s",
    "the link expires in {} hours",
    "at now + {} minutes",
    "echo 'Continuing in {} s'",
    "$ (sleep {}s)",
    "curl http://host:{}/",
    "date -s 10:{:02}",
    "echo done, {}s",
    "1{}. the step",
    "$ echo really? {}s",
    "lunch today? ({}m)",
    "chmod {}:{} file",
)


@FEW
@given(st.sampled_from(ORDERS), st.integers(1, 59), st.integers(1, 59))
def test_commands_differing_in_number_are_different_dialogs(order: str, one: int, other: int) -> None:
    assume(one != other)
    clock = "Continuing in 5 s…"
    first, second = (dialog(f"  {order.format(n, n)}", clock) for n in (one, other))
    assert not is_same_dialog(first, second)
    assert is_same_dialog(first, first)


_TEXT = st.text(st.characters(codec="utf-8", categories=("L", "N", "P", "S", "Zs")), max_size=50)


@FEW
@given(_TEXT, _TEXT, _TEXT, _TEXT)
def test_any_command_change_makes_different_dialog(before: str, after: str, one: str, other: str) -> None:
    """The `$` prefix keeps arbitrary command text from matching a timer."""
    one, other = f"{before}{one}{after}"[:50], f"{before}{other}{after}"[:50]
    first, second = dialog(f"  $ {one}"), dialog(f"  $ {other}")
    ends = {each.rstrip(" │╭╮╰╯─┌┐└┘") for each in (one, other)}
    assert is_same_dialog(first, second) is (len(ends) == 1)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("rm -r ./build", "rm -r /build"),
        ("rm a b", "rm ab"),
        ("a > b", "a < b"),
        ("+ a line", "- a line"),
        ("if x:", "  if x:"),
        ("[", "]"),
        ("rm -r .", "rm -r .."),
    ],
)
def test_punctuation_and_whitespace_are_significant(one: str, other: str) -> None:
    assert not is_same_dialog(dialog(f"  {one}"), dialog(f"  {other}"))


def test_profile_can_define_custom_timer_lines() -> None:
    rule = dataclasses.replace(FRAMED, ticks=(pattern(r"^│ patience \d+ of \d+"),))
    one, other = (f"patience {n} of 9" for n in (1, 7))
    assert not is_same_dialog(dialog(COMMAND, one), dialog(COMMAND, other))
    first, second = dialog(COMMAND, one, rule=rule), dialog(COMMAND, other, rule=rule)
    assert is_same_dialog(first, second) and "patience 1" in first.text
    assert not is_same_dialog(first, dialog("  rm -r other", other, rule=rule))


def test_typed_text_is_ignored_only_in_free_text_questions() -> None:
    rule = dataclasses.replace(FRAMED, kind=DialogKind.QUESTION, free=True, choice=None)
    asked, typed = (dialog("answer: " + text, choices=(), rule=rule) for text in ("", "dark blue"))
    assert is_same_dialog(asked, typed) and is_same_dialog(typed, asked)
    other = dialog("answer: ", title="Do you want to proceed to Rome?", choices=(), rule=rule)
    assert not is_same_dialog(asked, other)
    assert not is_same_dialog(
        dialog("db1", "in 1", choices=(), rule=rule), dialog("db12", "in 12", choices=(), rule=rule)
    )
    allowed = dataclasses.replace(rule, kind=DialogKind.PERMISSION)
    one, longer = (dialog(f"  kill {number}", choices=(), rule=allowed) for number in (12, 123))
    assert not is_same_dialog(one, longer), "no text is typed into a permission dialog"


def test_renamed_or_missing_dialog_does_not_match() -> None:
    asked = dialog(COMMAND)
    assert not is_same_dialog(asked, dataclasses.replace(asked, name="trust"))
    assert is_dialog_still_shown(asked, ScreenClassification(ScreenState.ASKING, None, asked))
    assert not is_dialog_still_shown(asked, ScreenClassification(ScreenState.UNRECOGNISED))


def test_animated_dialog_is_reported_after_settle_time() -> None:
    rules, state = TurnRules(), TurnState(0.0)
    frames = [(tenth / 10, dialog(COMMAND, f"{'⠋⠙⠹'[tenth % 3]} Thinking")) for tenth in range(8)]
    held, asked_at = None, None
    for at, now in frames:
        held = track_dialog(held, now, output_at=at, key_at=0.0)
        reading = ScreenClassification(ScreenState.ASKING, None, now)
        state = dataclasses.replace(state, changed_at=at)
        stood = held.stable_seconds(at, rules)
        state, verdict = evaluate_turn(state, reading, answered=False, now=at, rules=rules, stable_seconds=stood)
        assert isinstance(verdict, NeedsAnswer | TurnInProgress)
        if isinstance(verdict, NeedsAnswer) and asked_at is None:
            asked_at = at
    assert asked_at == 0.5
    pressed = track_dialog(held, frames[-1][1], output_at=0.7, key_at=0.7)
    assert pressed.since == 0.7
    assert track_dialog(held, dialog("  rm -r other"), output_at=0.8, key_at=0.0).since == 0.8


def test_constantly_changing_dialog_is_eventually_reported() -> None:
    rules, held, stood = TurnRules(), None, []
    for tenth in range(60):
        held = track_dialog(held, dialog(COMMAND, f"patience {tenth}"), output_at=tenth / 10, key_at=0.0)
        stood.append(held.stable_seconds(tenth / 10, rules) >= rules.dialog_delay.total_seconds())
    assert stood.index(True) == 50
    assert track_dialog(held, dialog(COMMAND), output_at=6.0, key_at=6.0).stable_seconds(6.1, rules) < 0.5


def test_claude_code_key_hints_do_not_change_dialog() -> None:
    table = tomllib.loads((files("oah.core.dialogue.profiles") / "claude-code.toml").read_text(encoding="utf-8"))
    rules = parse_screen_profile(table, compile_re2, source="claude-code").screen

    def asked(keys: str, order: str = "touch here") -> Dialog:
        rows = ["─" * 40, " Bash command", f"   {order}", " Do you want to proceed?", " ❯ 1. Yes", "   2. No", "", keys]
        found = classify_screen(screen("\n".join(rows)), rules).dialog
        assert found is not None and found.name == "permission"
        return found

    first = asked(" Esc to cancel · Tab to amend · ctrl+e to explain")
    assert is_same_dialog(first, asked(" Esc to cancel · ctrl+e to explain"))
    assert not is_same_dialog(first, asked(" Esc to cancel · ctrl+e to explain", "touch there"))

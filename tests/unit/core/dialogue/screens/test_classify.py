"""Tests for classifying a screen as ready, working, asking, blocked or unrecognised."""

import dataclasses
from datetime import timedelta

import pytest

from oah.core.dialogue.input.readiness import InputReadiness, check_input_readiness
from oah.core.dialogue.screens.classify import (
    Dialog,
    DialogRule,
    ScreenClassification,
    ScreenState,
    build_unknown_question,
    classify_screen,
    is_dialog_still_shown,
)
from oah.core.dialogue.screens.turn import (
    NeedsAnswer,
    NoActivity,
    TurnFinished,
    TurnInProgress,
    TurnRules,
    TurnState,
    evaluate_turn,
    record_answer,
    record_keystroke,
    record_output,
)
from oah.core.model.runs.question import Choice, DialogKind, Question
from tests.support.samples.screens import ASKS, PROMPT, RULE, RULES, composed, pattern, screen

RULES_OF_TURN = TurnRules()


def test_composer_means_ready_and_exposes_draft() -> None:
    assert classify_screen(composed(), RULES).condition is ScreenState.READY
    reading = classify_screen(composed("half a\n  line"), RULES)
    assert reading.composer is not None
    assert reading.composer.draft == "half a\nline"


def test_busy_indicator_above_composer_means_working() -> None:
    reading = classify_screen(composed(above="✻ Thinking… (2s · esc to interrupt)\n"), RULES)
    assert reading.condition is ScreenState.WORKING
    assert reading.composer is not None


def test_busy_text_inside_composer_is_ignored() -> None:
    assert classify_screen(composed("esc to interrupt"), RULES).condition is ScreenState.READY


def test_busy_text_far_above_composer_is_ignored() -> None:
    old = "esc to interrupt\n" + "\n".join(f"line {n}" for n in range(30))
    assert (
        classify_screen(composed(above=old), dataclasses.replace(RULES, search_rows=8)).condition is ScreenState.READY
    )


def test_dialog_is_detected_with_choices() -> None:
    reading = classify_screen(screen(ASKS), RULES)
    assert reading.condition is ScreenState.ASKING
    assert reading.dialog is not None
    assert reading.dialog.choices == (Choice("1", "Yes"), Choice("2", "No, and say why"))
    assert reading.dialog.question.accepts("yes")


def test_login_screen_means_blocked() -> None:
    assert classify_screen(screen("Select login method"), RULES).condition is ScreenState.BLOCKED


def test_quoted_dialog_is_ignored_while_composer_is_visible() -> None:
    assert classify_screen(composed(above=ASKS), RULES).condition is ScreenState.READY
    assert classify_screen(composed(ASKS), RULES).condition is ScreenState.READY


@pytest.mark.parametrize("frame", ["╌" * 30, "-" * 30, "═" * 30, ""])
def test_unknown_border_is_unrecognised(frame: str) -> None:
    assert classify_screen(screen(f"{frame}\n> \n{frame}\n? for help"), RULES).condition is ScreenState.UNRECOGNISED


def test_composer_requires_bottom_border() -> None:
    assert classify_screen(screen(f"{RULE}\n> hello"), RULES).condition is ScreenState.UNRECOGNISED


def test_composer_far_above_bottom_is_ignored() -> None:
    below = "\n".join(f"line {n}" for n in range(9))
    assert classify_screen(composed(below=below), RULES).condition is ScreenState.UNRECOGNISED


def test_plain_prompt_must_be_at_cursor() -> None:
    rules = dataclasses.replace(RULES, composer=PROMPT)
    assert classify_screen(screen("$ ls\nfile\n$ "), rules).condition is ScreenState.READY
    assert classify_screen(screen("$ sleep 9\n", row=1), rules).condition is ScreenState.UNRECOGNISED
    assert classify_screen(screen("$ ls\nfile\n$ ", row=0), rules).condition is ScreenState.UNRECOGNISED


# Input readiness

READY, WORKING = classify_screen(composed(), RULES), classify_screen(composed(above="esc to interrupt"), RULES)
ASKING, BLOCKED = classify_screen(screen(ASKS), RULES), classify_screen(screen("Select login method"), RULES)
NOTHING = ScreenClassification(ScreenState.UNRECOGNISED)


@pytest.mark.parametrize(
    ("reading", "quiet", "blind", "found"),
    [
        (READY, 1.0, False, InputReadiness.FREE),
        (READY, 0.5, False, InputReadiness.WAIT),
        (classify_screen(composed("half"), RULES), 1.0, False, InputReadiness.TAKEN),
        (WORKING, 99.0, False, InputReadiness.WAIT),
        (ASKING, 1.0, False, InputReadiness.ASKS),
        (ASKING, 0.1, False, InputReadiness.WAIT),
        (BLOCKED, 1.0, False, InputReadiness.BLOCKED),
        (NOTHING, 19.0, False, InputReadiness.WAIT),
        (NOTHING, 21.0, False, InputReadiness.UNKNOWN),
        (NOTHING, 1.0, True, InputReadiness.FREE),
        (NOTHING, 0.5, True, InputReadiness.WAIT),
    ],
)
def test_input_readiness_depends_on_screen_and_quiet_time(
    reading: ScreenClassification, quiet: float, blind: bool, found: InputReadiness
) -> None:
    assert (
        check_input_readiness(reading, quiet=quiet, settle=RULES_OF_TURN.settle, rules=RULES_OF_TURN, blind=blind)
        is found
    )


# Turn completion


def turn_verdict(
    turn: TurnState,
    reading: ScreenClassification,
    now: float,
    *,
    answered: bool = False,
    rules: TurnRules = RULES_OF_TURN,
) -> object:
    return evaluate_turn(turn, reading, answered=answered, now=now, rules=rules)[1]


def test_turn_ends_after_activity_and_quiet_period() -> None:
    turn = TurnState(changed_at=0.0)
    assert isinstance(turn_verdict(turn, READY, 5.0), TurnInProgress)
    assert isinstance(turn_verdict(turn, READY, 5.0, answered=True), TurnFinished)
    assert isinstance(turn_verdict(turn, READY, 0.5, answered=True), TurnInProgress)
    turn, _ = evaluate_turn(turn, WORKING, answered=False, now=1.0, rules=RULES_OF_TURN)
    assert isinstance(turn_verdict(record_output(turn, 2.0), READY, 2.9), TurnFinished)
    assert isinstance(turn_verdict(record_keystroke(record_output(turn, 2.0), 2.5), READY, 2.9), TurnInProgress)


def test_silence_alone_never_ends_a_turn() -> None:
    turn = TurnState(changed_at=0.0, worked=True)
    assert isinstance(turn_verdict(turn, WORKING, 500.0), TurnInProgress)
    assert isinstance(turn_verdict(turn, NOTHING, 500.0, rules=TurnRules(unknown=None)), TurnInProgress)
    assert isinstance(turn_verdict(turn, classify_screen(composed("someone types"), RULES), 5.0), TurnInProgress)


def test_turn_without_activity_is_reported_as_unseen() -> None:
    assert isinstance(turn_verdict(TurnState(changed_at=0.0), READY, 10.5), NoActivity)


def test_stable_dialog_or_unknown_screen_requests_input() -> None:
    turn = TurnState(changed_at=0.0)
    assert isinstance(turn_verdict(turn, ASKING, 0.2), TurnInProgress)
    assert turn_verdict(turn, ASKING, 0.6) == NeedsAnswer(ASKING.dialog)
    assert turn_verdict(turn, BLOCKED, 0.6) == NeedsAnswer(BLOCKED.dialog)
    assert isinstance(turn_verdict(turn, NOTHING, 19.0), TurnInProgress)
    assert turn_verdict(turn, NOTHING, 20.5) == NeedsAnswer(None)


def test_answered_dialog_is_not_immediately_reported_again() -> None:
    turn = record_answer(TurnState(changed_at=0.0), ASKING.dialog, 1.0)
    assert isinstance(turn_verdict(turn, ASKING, 2.0), TurnInProgress)
    assert turn_verdict(turn, ASKING, 6.5) == NeedsAnswer(ASKING.dialog)
    turn, _ = evaluate_turn(turn, WORKING, answered=False, now=2.0, rules=RULES_OF_TURN)
    assert turn_verdict(turn, ASKING, 3.0) == NeedsAnswer(ASKING.dialog)


# --- questions ---

QUESTION = Question(
    name="q",
    kind=DialogKind.PERMISSION,
    text="?",
    choices=(Choice("1", "Yes"), Choice("2", "Yes, always"), Choice("n", "No, and say why")),
)


@pytest.mark.parametrize(
    ("answer", "key"),
    [
        ("1", "1"),
        ("yes", "1"),
        (" YES,  always ", "2"),
        ("N", "n"),
        ("no, and", "n"),
        ("no", "n"),
        ("", None),
        ("4", None),
    ],
)
def test_answer_matches_choice_key_or_label(answer: str, key: str | None) -> None:
    chosen = QUESTION.match_choice(answer)
    assert (chosen.key if chosen else None) == key
    assert QUESTION.accepts(answer) == (key is not None)


def test_ambiguous_answer_matches_no_choice() -> None:
    assert QUESTION.match_choice("y") is None


def test_unknown_question_accepts_free_text() -> None:
    question = build_unknown_question(screen("What now?"))
    assert (question.name, question.text, question.choices) == ("unknown", "What now?", ())
    assert question.accepts("anything")
    assert not question.accepts("  ")


def test_only_login_and_fatal_dialogs_block() -> None:
    assert DialogKind.LOGIN.is_blocking
    assert DialogKind.FATAL.is_blocking
    assert not any(kind.is_blocking for kind in DialogKind if kind not in (DialogKind.LOGIN, DialogKind.FATAL))
    assert timedelta(seconds=20) == RULES_OF_TURN.unknown


# Dialog boundaries

FRAMED = DialogRule(
    name="permission",
    kind=DialogKind.PERMISSION,
    lines=(pattern("Do you want to proceed"),),
    choice=pattern(r"^\W*(\d)\. (.*)$"),
    top=pattern("^╭─"),
    inside=pattern("^│"),
    end=pattern("^╰─"),
)
BOX = f"╭{'─' * 24}╮\n│ rm -rf /\n{ASKS}\n╰{'─' * 24}╯"


def dialog_of(text: str, rule: DialogRule = FRAMED) -> Dialog | None:
    return classify_screen(screen(text), dataclasses.replace(RULES, dialogs=(rule,))).dialog


def test_framed_dialog_excludes_text_outside_frame() -> None:
    dialog = dialog_of(f"> {ASKS}\nDo you want to proceed?\n{BOX}\nesc to leave")
    assert dialog is not None and dialog.whole
    assert dialog.text.splitlines()[0] == "rm -rf /"
    assert dialog.text.count("Do you want to proceed") == 1
    assert dialog_of(ASKS) is None
    assert dialog_of(f"{BOX}\n" + "\n".join(f"line {n}" for n in range(6))) is None


def test_dialog_without_top_border_is_incomplete() -> None:
    dialog = dialog_of(f"{ASKS}\n╰{'─' * 24}╯")
    assert dialog is not None and not dialog.whole and len(dialog.choices) == 2


def test_unframed_dialog_starts_at_question() -> None:
    dialog = dialog_of(f"Do you want to proceed? SECRET\nsaid\n{ASKS}", RULES.dialogs[0])
    assert dialog is not None and "SECRET" not in dialog.text and len(dialog.choices) == 2


def test_dialog_with_ambiguous_start_is_incomplete() -> None:
    rule = dataclasses.replace(FRAMED, top=pattern("^  Would you"), inside=pattern("^(?:$|  |│)"), end=None)
    once, twice = f"  Would you like?\n{ASKS}", f"• said\n  Would you like? SECRET\n  Would you like?\n{ASKS}"
    dialog, doubtful = dialog_of(f"• said\n  more\n{once}", rule), dialog_of(twice, rule)
    assert dialog is not None and dialog.whole and "more" not in dialog.text
    assert doubtful is not None and not doubtful.whole


def test_plain_question_must_be_at_cursor() -> None:
    rule = DialogRule(name="y", kind=DialogKind.PERMISSION, lines=(pattern("Yes/No"),), at_cursor=True)
    rules = dataclasses.replace(RULES, dialogs=(rule,))
    assert classify_screen(screen("rm it Yes/No\nfoo? Yes/No"), rules).dialog is not None
    assert classify_screen(screen("foo? Yes/No\nworking"), rules).dialog is None
    assert classify_screen(screen("foo? Yes/No\nworking", row=0), rules).dialog is None


def test_question_stays_open_while_on_screen() -> None:
    shown_dialog = ASKING.dialog
    assert shown_dialog is not None
    assert is_dialog_still_shown(shown_dialog, ASKING)
    moved = ASKS.replace("❯ 1", "  1").replace("  2", "❯ 2")
    assert is_dialog_still_shown(shown_dialog, classify_screen(screen(moved), RULES))
    assert (
        not is_dialog_still_shown(shown_dialog, READY)
        and not is_dialog_still_shown(shown_dialog, WORKING)
        and not is_dialog_still_shown(shown_dialog, NOTHING)
    )
    assert not is_dialog_still_shown(shown_dialog, classify_screen(screen(ASKS.replace("say why", "why not")), RULES))
    free = dataclasses.replace(shown_dialog, free=True, kind=DialogKind.QUESTION)
    assert is_dialog_still_shown(free, classify_screen(screen(ASKS + "\nblue"), RULES))
    assert is_dialog_still_shown(None, NOTHING)
    assert not any(is_dialog_still_shown(None, each) for each in (READY, WORKING, ASKING))


# Busy indicators


def test_busy_indicator_counts_only_near_composer() -> None:
    rules = dataclasses.replace(RULES, busy_above=3)
    assert classify_screen(composed(above="esc to interrupt\n"), rules).condition is ScreenState.WORKING
    assert classify_screen(composed(below="esc to interrupt"), rules).condition is ScreenState.WORKING
    assert classify_screen(composed(above="esc to interrupt\nsaid\nmore\n"), rules).condition is ScreenState.READY
    assert classify_screen(screen("said\nesc to interrupt\n"), rules).condition is ScreenState.WORKING
    transcript = "esc to interrupt\n" + "\n".join("said" for _ in range(7))
    assert classify_screen(screen(transcript), rules).condition is ScreenState.UNRECOGNISED


def test_frozen_busy_indicator_requests_input_if_configured() -> None:
    turn, rules = TurnState(changed_at=0.0), TurnRules(still=timedelta(seconds=60))
    assert isinstance(turn_verdict(turn, WORKING, 59.0, rules=rules), TurnInProgress)
    assert turn_verdict(turn, WORKING, 61.0, rules=rules) == NeedsAnswer(None)
    assert isinstance(turn_verdict(turn, WORKING, 900.0), TurnInProgress)
    assert isinstance(
        turn_verdict(turn, classify_screen(screen("esc to interrupt"), RULES), 900.0, rules=rules), TurnInProgress
    )

"""What a screen says: ready, working, asking, blocked, or not recognised; never more than it shows."""

from __future__ import annotations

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
from oah.core.model.question import Choice, DialogKind, Question
from tests.support.screens import ASKS, PROMPT, RULE, RULES, composed, pattern, screen

RULES_OF_TURN = TurnRules()


def test_a_composer_is_ready_and_says_what_stands_in_it() -> None:
    assert classify_screen(composed(), RULES).condition is ScreenState.READY
    reading = classify_screen(composed("half a\n  line"), RULES)
    assert reading.composer is not None
    assert reading.composer.draft == "half a\nline"


def test_work_above_the_composer_is_work() -> None:
    reading = classify_screen(composed(above="✻ Thinking… (2s · esc to interrupt)\n"), RULES)
    assert reading.condition is ScreenState.WORKING
    assert reading.composer is not None


def test_what_is_typed_into_the_composer_is_no_work() -> None:
    assert classify_screen(composed("esc to interrupt"), RULES).condition is ScreenState.READY


def test_old_lines_far_above_say_nothing() -> None:
    old = "esc to interrupt\n" + "\n".join(f"line {n}" for n in range(30))
    assert classify_screen(composed(above=old), dataclasses.replace(RULES, near=8)).condition is ScreenState.READY


def test_a_dialog_asks_with_its_choices() -> None:
    reading = classify_screen(screen(ASKS), RULES)
    assert reading.condition is ScreenState.ASKING
    assert reading.dialog is not None
    assert reading.dialog.choices == (Choice("1", "Yes"), Choice("2", "No, and say why"))
    assert reading.dialog.question.accepts("yes")


def test_a_login_blocks() -> None:
    assert classify_screen(screen("Select login method"), RULES).condition is ScreenState.BLOCKED


def test_a_dialog_that_a_text_quotes_is_none_while_the_composer_is_there() -> None:
    assert classify_screen(composed(above=ASKS), RULES).condition is ScreenState.READY
    assert classify_screen(composed(ASKS), RULES).condition is ScreenState.READY


@pytest.mark.parametrize("frame", ["╌" * 30, "-" * 30, "═" * 30, ""])
def test_another_frame_is_not_recognised_rather_than_ready(frame: str) -> None:
    assert classify_screen(screen(f"{frame}\n> \n{frame}\n? for help"), RULES).condition is ScreenState.UNRECOGNISED


def test_a_composer_without_its_lower_border_is_none() -> None:
    assert classify_screen(screen(f"{RULE}\n> hello"), RULES).condition is ScreenState.UNRECOGNISED


def test_a_composer_far_above_the_bottom_is_an_old_one() -> None:
    below = "\n".join(f"line {n}" for n in range(9))
    assert classify_screen(composed(below=below), RULES).condition is ScreenState.UNRECOGNISED


def test_a_plain_prompt_is_where_the_cursor_is() -> None:
    rules = dataclasses.replace(RULES, composer=PROMPT)
    assert classify_screen(screen("$ ls\nfile\n$ "), rules).condition is ScreenState.READY
    assert classify_screen(screen("$ sleep 9\n", row=1), rules).condition is ScreenState.UNRECOGNISED
    assert classify_screen(screen("$ ls\nfile\n$ ", row=0), rules).condition is ScreenState.UNRECOGNISED


# --- may a text be given? ---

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
def test_the_place_to_type(reading: ScreenClassification, quiet: float, blind: bool, found: InputReadiness) -> None:
    assert (
        check_input_readiness(reading, quiet=quiet, settle=RULES_OF_TURN.settle, rules=RULES_OF_TURN, blind=blind)
        is found
    )


# --- is the turn over? ---


def judged(
    turn: TurnState,
    reading: ScreenClassification,
    now: float,
    *,
    answered: bool = False,
    rules: TurnRules = RULES_OF_TURN,
) -> object:
    return evaluate_turn(turn, reading, answered=answered, now=now, rules=rules)[1]


def test_over_needs_work_or_an_answer_and_quiet() -> None:
    turn = TurnState(changed_at=0.0)
    assert isinstance(judged(turn, READY, 5.0), TurnInProgress), "nothing has moved yet"
    assert isinstance(judged(turn, READY, 5.0, answered=True), TurnFinished)
    assert isinstance(judged(turn, READY, 0.5, answered=True), TurnInProgress), "not quiet yet"
    turn, _ = evaluate_turn(turn, WORKING, answered=False, now=1.0, rules=RULES_OF_TURN)
    assert isinstance(judged(record_output(turn, 2.0), READY, 2.9), TurnFinished)
    assert isinstance(judged(record_keystroke(record_output(turn, 2.0), 2.5), READY, 2.9), TurnInProgress), (
        "a key counts as much as output"
    )


def test_silence_alone_never_ends_a_turn() -> None:
    turn = TurnState(changed_at=0.0, worked=True)
    assert isinstance(judged(turn, WORKING, 500.0), TurnInProgress)
    assert isinstance(judged(turn, NOTHING, 500.0, rules=TurnRules(unknown=None)), TurnInProgress)
    assert isinstance(judged(turn, classify_screen(composed("someone types"), RULES), 500.0), TurnInProgress)


def test_a_turn_of_which_nothing_was_seen_is_told_apart() -> None:
    assert isinstance(judged(TurnState(changed_at=0.0), READY, 10.5), NoActivity)


def test_somebody_is_asked_about_a_dialog_that_stands_and_about_what_nobody_knows() -> None:
    turn = TurnState(changed_at=0.0)
    assert isinstance(judged(turn, ASKING, 0.2), TurnInProgress)
    assert judged(turn, ASKING, 0.6) == NeedsAnswer(ASKING.dialog)
    assert judged(turn, BLOCKED, 0.6) == NeedsAnswer(BLOCKED.dialog)
    assert isinstance(judged(turn, NOTHING, 19.0), TurnInProgress)
    assert judged(turn, NOTHING, 20.5) == NeedsAnswer(None)


def test_a_dialog_that_was_just_answered_is_not_asked_about_again_at_once() -> None:
    turn = record_answer(TurnState(changed_at=0.0), ASKING.dialog, 1.0)
    assert isinstance(judged(turn, ASKING, 2.0), TurnInProgress)
    assert judged(turn, ASKING, 6.5) == NeedsAnswer(ASKING.dialog), "the answer was not taken"
    turn, _ = evaluate_turn(turn, WORKING, answered=False, now=2.0, rules=RULES_OF_TURN)
    assert judged(turn, ASKING, 3.0) == NeedsAnswer(ASKING.dialog), "the same question, after work, is another"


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
def test_an_answer_is_a_key_or_words(answer: str, key: str | None) -> None:
    chosen = QUESTION.match_choice(answer)
    assert (chosen.key if chosen else None) == key
    assert QUESTION.accepts(answer) == (key is not None)


def test_an_answer_that_could_mean_two_is_none() -> None:
    assert QUESTION.match_choice("y") is None


def test_free_text_answers_what_takes_it() -> None:
    question = build_unknown_question(screen("What now?"))
    assert (question.name, question.text, question.choices) == ("unknown", "What now?", ())
    assert question.accepts("anything")
    assert not question.accepts("  ")


def test_what_blocks_is_no_question() -> None:
    assert DialogKind.LOGIN.is_blocking
    assert DialogKind.FATAL.is_blocking
    assert not any(kind.is_blocking for kind in DialogKind if kind not in (DialogKind.LOGIN, DialogKind.FATAL))
    assert timedelta(seconds=20) == RULES_OF_TURN.unknown


# --- where a dialog is ---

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


def test_a_framed_dialog_is_its_frame_and_nothing_above_it() -> None:
    dialog = dialog_of(f"> {ASKS}\nDo you want to proceed?\n{BOX}\nesc to leave")
    assert dialog is not None and dialog.whole
    assert dialog.text.splitlines()[0] == "rm -rf /"
    assert dialog.text.count("Do you want to proceed") == 1
    assert dialog_of(ASKS) is None, "without its frame it is none"
    assert dialog_of(f"{BOX}\n" + "\n".join(f"line {n}" for n in range(6))) is None, "far above it is an old one"


def test_a_frame_whose_top_has_scrolled_away_is_not_whole() -> None:
    dialog = dialog_of(f"{ASKS}\n╰{'─' * 24}╯")
    assert dialog is not None and not dialog.whole and len(dialog.choices) == 2


def test_a_dialog_without_a_frame_begins_where_it_asks() -> None:
    dialog = dialog_of(f"Do you want to proceed? SECRET\nsaid\n{ASKS}", RULES.dialogs[0])
    assert dialog is not None and "SECRET" not in dialog.text and len(dialog.choices) == 2


def test_two_lines_that_could_be_its_first_leave_it_in_doubt() -> None:
    rule = dataclasses.replace(FRAMED, top=pattern("^  Would you"), inside=pattern("^(?:$|  |│)"), end=None)
    once, twice = f"  Would you like?\n{ASKS}", f"• said\n  Would you like? SECRET\n  Would you like?\n{ASKS}"
    dialog, doubtful = dialog_of(f"• said\n  more\n{once}", rule), dialog_of(twice, rule)
    assert dialog is not None and dialog.whole and "more" not in dialog.text
    assert doubtful is not None and not doubtful.whole


def test_a_plain_prompt_asks_where_the_cursor_is() -> None:
    rule = DialogRule(name="y", kind=DialogKind.PERMISSION, lines=(pattern("Yes/No"),), at_cursor=True)
    rules = dataclasses.replace(RULES, dialogs=(rule,))
    assert classify_screen(screen("rm it Yes/No\nfoo? Yes/No"), rules).dialog is not None
    assert classify_screen(screen("foo? Yes/No\nworking"), rules).dialog is None
    assert classify_screen(screen("foo? Yes/No\nworking", row=0), rules).dialog is None


def test_a_question_stands_until_it_has_left_the_screen() -> None:
    asked = ASKING.dialog
    assert asked is not None
    assert is_dialog_still_shown(asked, ASKING)
    moved = ASKS.replace("❯ 1", "  1").replace("  2", "❯ 2")
    assert is_dialog_still_shown(asked, classify_screen(screen(moved), RULES)), (
        "another choice is marked, none is taken"
    )
    assert (
        not is_dialog_still_shown(asked, READY)
        and not is_dialog_still_shown(asked, WORKING)
        and not is_dialog_still_shown(asked, NOTHING)
    )
    assert not is_dialog_still_shown(asked, classify_screen(screen(ASKS.replace("say why", "why not")), RULES)), (
        "it asks something else"
    )
    free = dataclasses.replace(asked, free=True, kind=DialogKind.QUESTION)
    assert is_dialog_still_shown(free, classify_screen(screen(ASKS + "\nblue"), RULES)), "a text is typed"
    assert is_dialog_still_shown(None, NOTHING)
    assert not any(is_dialog_still_shown(None, each) for each in (READY, WORKING, ASKING))


# --- where work is told ---


def test_work_is_told_around_the_composer_only() -> None:
    rules = dataclasses.replace(RULES, busy_above=3)
    assert classify_screen(composed(above="esc to interrupt\n"), rules).condition is ScreenState.WORKING
    assert classify_screen(composed(below="esc to interrupt"), rules).condition is ScreenState.WORKING
    assert classify_screen(composed(above="esc to interrupt\nsaid\nmore\n"), rules).condition is ScreenState.READY
    assert classify_screen(screen("said\nesc to interrupt\n"), rules).condition is ScreenState.WORKING, (
        "no composer is there"
    )
    told = "esc to interrupt\n" + "\n".join("said" for _ in range(7))
    assert classify_screen(screen(told), rules).condition is ScreenState.UNRECOGNISED


def test_a_status_that_does_not_move_is_asked_about_where_a_profile_says_so() -> None:
    turn, rules = TurnState(changed_at=0.0), TurnRules(still=timedelta(seconds=60))
    assert isinstance(judged(turn, WORKING, 59.0, rules=rules), TurnInProgress)
    assert judged(turn, WORKING, 61.0, rules=rules) == NeedsAnswer(None)
    assert isinstance(judged(turn, WORKING, 900.0), TurnInProgress)
    assert isinstance(
        judged(turn, classify_screen(screen("esc to interrupt"), RULES), 900.0, rules=rules), TurnInProgress
    ), "no composer"

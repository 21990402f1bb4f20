"""Which answers Slack may give."""

from dataclasses import replace

import pytest

from oah.core.model.runs.question import Choice, DialogKind, Question
from oah.errors import InvalidRequest
from oah.slack.rules.questions import choose_answer, list_buttons

CHOICES = (Choice("1", "Yes"), Choice("2", "Yes, and don't ask again"), Choice("3", "No"))
PERMISSION = Question(name="tool", kind=DialogKind.PERMISSION, text="rm -r build", choices=CHOICES)
FORM = replace(PERMISSION, kind=DialogKind.QUESTION)
OPEN = replace(FORM, free=True)
LONG = replace(PERMISSION, text="x" * 3_001)
LONG_EDIT = replace(PERMISSION, edits=({"path": "a", "old": "", "new": "line\n" * 600},))


@pytest.mark.parametrize(
    ("question", "buttons"),
    [
        (PERMISSION, {"1": "Allow", "3": "Refuse"}),
        (replace(PERMISSION, text="x" * 3_000), {"1": "Allow", "3": "Refuse"}),
        (LONG, {"3": "Refuse"}),
        (LONG_EDIT, {"3": "Refuse"}),
        (replace(PERMISSION, whole=False), {"3": "Refuse"}),
        (replace(PERMISSION, text="rm \u202e dliub"), {"3": "Refuse"}),
        (replace(PERMISSION, choices=CHOICES[1:2]), {}),
        (FORM, {"1": "Yes", "3": "No"}),
        (OPEN, {each.key: each.words for each in CHOICES}),
        (replace(OPEN, multiple=True), {}),
        (replace(FORM, kind=DialogKind.TRUST), {"3": "No"}),
        (replace(FORM, choices=(Choice("a", "x" * 76), Choice("b", ""))), {"a": "x" * 75, "b": "b"}),
        (replace(FORM, choices=tuple(Choice(str(n), "x") for n in range(26))), {str(n): "x" for n in range(25)}),
    ],
)
def test_buttons_approve_only_one_call_that_is_shown_whole(question, buttons):
    assert {each.key: each.words for each in list_buttons(question)} == buttons


@pytest.mark.parametrize(
    ("question", "text", "answer"),
    [
        (PERMISSION, "yes", ("1", None)),
        (PERMISSION, "3", ("3", None)),
        (PERMISSION, "no, use make clean", ("3", "use make clean")),
        (LONG, "no", ("3", None)),
        (OPEN, "blue", ("blue", None)),
        (OPEN, "No", ("3", None)),
    ],
)
def test_allowed_answer_is_passed_on(question, text, answer):
    assert choose_answer(question, text) == answer


@pytest.mark.parametrize(
    ("question", "text", "error"),
    [
        (PERMISSION, "2", "Give it in the console."),
        (PERMISSION, "", 'after the word "answer".'),
        (LONG, "yes", "Give it in the console."),
        (FORM, "2", "Give it in the console."),
        (replace(PERMISSION, free=True), "sure", 'with "answer no," and the reason.'),
        (FORM, "sure", "Use its buttons."),
    ],
)
def test_typed_answer_can_do_no_more_than_a_button(question, text, error):
    with pytest.raises(InvalidRequest) as refused:
        choose_answer(question, text)
    assert refused.value.message.endswith(error)

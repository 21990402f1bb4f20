"""The terminal shows everything that an answer approves."""

import pytest

from oah.cli.commands.work.run_steps import format_question
from oah.core.model.runs.question import Choice, DialogKind, Question


def test_permission_shows_its_edit_with_visible_control_characters():
    edit = {"path": "calc.py", "old": "def add():\n  a - b", "new": "def add():\n  a + b\x1b[2K"}
    lines = format_question({"number": 1, "kind": "permission", "text": "Edit?\ncalc.py", "edits": [edit]})
    assert lines[1:6] == ["calc.py", "@@", " def add():", "-  a - b", r"+  a + b\x1b[2K"]


@pytest.mark.parametrize(
    ("answer", "reason"),
    [("no, use logging", "use logging"), ("N: b, c", "b, c"), ("no", None), ("no, and tell", None), ("note", None)],
)
def test_refusal_has_a_reason_only_if_it_is_no_choice(answer, reason):
    choices = (Choice("1", "Yes"), Choice("2", "No, and tell the agent"))
    assert Question(name="p", kind=DialogKind.PERMISSION, text="?", choices=choices).read_refusal(answer) == reason

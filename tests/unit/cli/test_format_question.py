"""The terminal shows everything that an answer approves."""

from oah.cli.commands.work.run_steps import format_question


def test_permission_shows_its_edit_without_control_characters():
    edit = {"path": "calc.py", "old": "def add():\n  a - b", "new": "def add():\n  a + b\x1b[2K"}
    lines = format_question({"number": 1, "kind": "permission", "text": "Edit?", "edits": [edit]})
    assert lines[2:7] == ["+++ calc.py", "@@ -1,2 +1,2 @@", " def add():", "-  a - b", "+  a + b [2K"]

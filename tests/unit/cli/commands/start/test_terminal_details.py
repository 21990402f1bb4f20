"""What a terminal shows beside an agent's steps and questions."""

import json

import pytest

from oah.cli.commands.start.exec_options import ExecOptions
from oah.cli.commands.start.step_lines import describe_call
from oah.cli.commands.start.terminal_details import (
    add_context,
    reword_request,
    shorten_read_request,
    summarize_command_output,
)
from oah.core.dialogue.direct.codex import describe_item
from oah.core.dialogue.protocol.steps import SUBAGENT_FIELD, StepLog


@pytest.mark.parametrize(
    ("step", "lines"),
    [
        ({"input": {"command": "pytest"}, "output": "```\n1 passed\n```"}, ["1 passed"]),
        ({"input": {"command": "seq 9"}, "output": "\n".join("123456789")}, ["(6 earlier lines)", "7", "8", "9"]),
        ({"input": {"file_path": "a"}, "output": "text"}, []),
        ({}, []),
    ],
)
def test_command_shows_the_end_of_its_output(step, lines):
    assert summarize_command_output(step) == lines


@pytest.mark.parametrize(
    ("content", "old"), [(b"1\n2\n3\n4\n5 a\n6\n", "2\n3\n4\n5 a\n6\n"), (b"a a", "a"), (b"\xffa", "a")]
)
def test_edit_gets_context_only_from_its_one_place(tmp_path, content, old):
    (tmp_path / "file").write_bytes(content)
    edit = add_context({"path": str(tmp_path / "file"), "old": "a", "new": "b"})
    assert (edit["old"], edit["new"]) == (old, old.replace("a", "b"))


def test_read_names_its_file_once_unless_it_has_more_input():
    assert shorten_read_request('Allow?\nRead /a\n/a\n{"file_path": "/a"}') == "Allow?\n/a"
    assert shorten_read_request(text := 'Allow?\nRead /a\n/a\n{"file_path": "/a", "limit": 1}') == text


@pytest.mark.parametrize(
    ("name", "given", "lines"),
    [
        ("Bash", {"command": "ls /w/a", "description": "List"}, ["> Bash ls /w/a"]),
        ("Write", {"file_path": "/w/src/a.py", "content": "text"}, ["> Write src/a.py"]),
        ("Read", {"file_path": "/work/a"}, ["> Read /work/a"]),
        ("ExitPlanMode", {"plan": "1. Split", "planFilePath": "/p"}, ["> proposes a plan"]),
        ("AskUserQuestion", {"questions": [{"question": "Which?"}]}, ["> asks you"]),
        ("Agent", {"description": "Review", "prompt": "Look at it"}, ["> Agent Review"]),
        ("TodoWrite", {"todos": [{"content": "Split", "status": "completed"}]}, ["> plan", "  [x] Split"]),
        ("execute", {"tool": "find", "arguments": {"n": 1, "ids": [{}, {}]}}, ["> execute tool: find, n: 1, 2 ids"]),
        ("tool", None, ["> tool"]),
    ],
)
def test_call_is_shown_without_raw_data(name, given, lines):
    assert describe_call(name, {"input": given}, root="/w") == lines


@pytest.mark.parametrize(
    ("given", "line"),
    [
        ({"file_path": "/w/a", "content": "x" * 200}, "> Call a"),
        ({"command": 'echo "é"' + " " * 200}, '> Call echo "é"'),
    ],
)
def test_call_with_a_cut_input_keeps_its_subject(given, line):
    assert describe_call("Call", {"input": json.dumps(given)[:100], "truncated": True}, root="/w") == [line]


@pytest.mark.parametrize("size", [1, 1_000_000])
def test_edit_by_a_subagent_of_codex_has_its_files_and_a_mark(size):
    changes = [{"path": f"/w/{name}", "kind": {"type": "add"}, "diff": "x" * size} for name in "ab"]
    log = StepLog()
    call = describe_item({"type": "fileChange", "id": "1", "changes": changes}, ended=False)
    log.update_tool({**call, SUBAGENT_FIELD: True})
    step = log.take_reports()[-1]
    assert describe_call(step.name, step.data, root="/w") == ["> [subagent] edit a, b"]


@pytest.mark.parametrize(
    ("kind", "request_text", "shown"),
    [
        ("edit", "Write a\n/w/a", "Write a\na"),
        ("other", 'find\n{"q": "a\\nb", "in": [{"x": true}]}', "find\nq: a\n  | b\nin:\n  1:\n    x: true"),
        ("execute", 's: t\n{"server": "s", "tool": "t", "arguments": {}}', "s: t\nserver: s\ntool: t\narguments: {}"),
        ("execute", '/w/run\n{"a": 1}', '/w/run\n{"a": 1}'),
    ],
)
def test_request_shows_every_value_by_name_and_a_command_unchanged(kind, request_text, shown):
    heading = f"Allow this tool call ({kind})?\n"
    assert reword_request(heading + request_text, root="/w") == heading + shown


def test_plan_is_shown_as_a_plan():
    shown = reword_request("Allow this tool call (switch_mode)?\n# Split\n1. Move")
    assert shown == "The agent's plan:\n  # Split\n  1. Move\nStart with this plan?"


@pytest.mark.parametrize(
    ("text", "is_typed", "is_command"),
    [("/compact", True, True), ("/a:b 12", True, True), ("/compact", False, False), ("/a/b.py fails", True, False)],
)
def test_only_a_person_can_type_any_slash_command(text, is_typed, is_command):
    assert ExecOptions(text=text, is_typed=is_typed).has_typed_command == is_command

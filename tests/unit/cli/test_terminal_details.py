"""What a terminal shows beside an agent's steps and questions."""

import pytest

from oah.cli.commands.start.terminal_details import add_context, shorten_read_request, summarize_command_output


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

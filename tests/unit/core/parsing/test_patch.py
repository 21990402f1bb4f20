"""Test the diffs of texts for which the standard library would need quadratic time."""

import difflib

import pytest

from oah.cli.display.patch_output import list_files
from oah.core.dialogue.apply_request import list_edits
from oah.core.parsing.patch import compare_texts, split_patch

LINES = [str(number) for number in range(2_000)]


@pytest.mark.parametrize(
    "changed",
    [LINES, ["x", *LINES], [*LINES, "x"], [*LINES[:900], "x", *LINES[902:]], [*LINES[:2], *LINES[3:]]],
    ids=["equal", "start", "end", "middle", "removal"],
)
def test_one_change_of_a_long_text_gets_the_usual_diff(changed):
    expected = list(difflib.unified_diff(LINES, changed, "a", "a", lineterm=""))
    assert compare_texts("\n".join(LINES), "\n".join(changed), "a") == expected


def test_long_text_gets_a_single_hunk():
    diff = compare_texts("\n".join(LINES), "\n".join(["x", *LINES[1:-1], "y"]))
    assert [line for line in diff if line.startswith("@@")] == ["@@ -1,2000 +1,2000 @@"]


@pytest.mark.parametrize(
    ("header", "note"),
    [
        ("index 1..2 100755", None),
        ("new file mode 100644\nindex 0..2", None),
        ("deleted file mode 100755\nindex 1..0", None),
        ("old mode 100644\nnew mode 100755\nindex 1..2", "made_executable"),
        ("old mode 100755\nnew mode 100644\nrename from b\nrename to a", "no_longer_executable"),
        ("new file mode 100755\nindex 0..2", "made_executable"),
        ("new file mode 120000\nindex 0..2", "symbolic_link"),
        ("index 1..2 120000", "symbolic_link"),
        ("index 1..2 160000", "submodule"),
    ],
)
def test_mode_that_the_lines_do_not_show_is_noted_in_every_summary(header, note, capsys):
    files = split_patch(f"diff --git a/a b/a\n{header}\n@@ -1 +1 @@\n-old\n+new\n".encode())
    list_files(files, err=False)
    summaries = (capsys.readouterr().out, list_edits(files)[0]["new"])
    assert files[0].mode_note == note
    assert note is None or all(note.replace("_", " ") in each for each in summaries)

"""Test the diffs of texts for which the standard library would need quadratic time."""

import difflib

import pytest

from oah.core.parsing.patch import compare_texts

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

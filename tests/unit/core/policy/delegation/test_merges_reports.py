"""The files that the report of an apply names."""

import pytest

from oah.core.model.sessions.applies import ApplyReport
from oah.core.parsing.patch import split_patch
from oah.core.policy.delegation.merges import list_kept, name_marker, summarize_merge


def edit(lines, path="a", *, header=""):
    """Return the patch of one file. `lines` has its changed lines, separated by commas."""
    body = "".join(f"{each}\n" for each in lines.split(","))
    return split_patch(
        f"diff --git a/{path} b/{path}\n{header}--- a/{path}\n+++ b/{path}\n@@ -1 +1 @@\n{body}".encode()
    )


def rename(old, new, lines=None):
    hunk = "" if lines is None else "@@ -1 +1 @@\n" + "".join(f"{each}\n" for each in lines.split(","))
    return split_patch(f"diff --git a/{old} b/{new}\nrename from {old}\nrename to {new}\n{hunk}".encode())


def add(path):
    return edit("+x", path, header="new file mode 100644\n")


def delete(path):
    return edit("-x", path, header="deleted file mode 100644\n")


@pytest.mark.parametrize(
    ("change", "edits", "is_kept"),
    [
        ("+x", [], True),
        ("+x", edit("-x"), False),
        ("+x", edit("-x", "b"), True),
        ("+x", rename("a", "b", "-x"), False),
        ("+x,+y", edit("-x"), True),
        ("+x,+x", edit("-x"), True),
        ("-x", [], False),
        ("-x,+x", edit("+x"), False),
    ],
)
def test_file_is_kept_while_it_has_one_of_the_new_lines(change, edits, is_kept):
    assert list_kept(edit(change), edits) == edit(change) * is_kept


@pytest.mark.parametrize(
    ("outcome", "merge"),
    [
        ({"files": edit("+x")}, {"merged": ["a"]}),
        ({"files": add("b") + delete("a")}, {"merged": ["a", "b"], "added": ["b"], "deleted": ["a"]}),
        ({"files": rename("a", "b")}, {"merged": ["a", "b"], "added": ["b"], "deleted": ["a"]}),
        ({"files": rename("a", "b") + add("a")}, {"merged": ["a", "b"], "added": ["b"]}),
        ({"files": edit("+x"), "conflicts": ["a"]}, {"conflicts": ["a"]}),
        ({"files": rename("a", "b"), "conflicts": ["a"]}, {"merged": ["b"], "added": ["b"], "conflicts": ["a"]}),
        ({"withheld": ["caf\udce9"]}, {"withheld": ["caf\ufffd"]}),
        ({"is_repeat": True, "undone": ["a"]}, {"is_repeat": True, "reworked": ["a"]}),
        ({"files": edit("+x", "back"), "restored": ["a"]}, {"merged": ["back"], "restored": ["a", "back"]}),
        ({"driver_errors": "not found"}, {"notes": ["a merge driver has failed: not found"]}),
        ({"filtered": ["a"], "copies": "/copies"}, {"filtered": ["/copies/a"]}),
    ],
)
def test_lead_gets_each_file_under_its_outcome(outcome, merge):
    lists = ("merged", "added", "deleted", "conflicts", "withheld", "reworked", "restored", "filtered", "notes")
    expected = {name: [] for name in lists} | {"is_repeat": False} | merge
    assert summarize_merge(ApplyReport(**outcome), reverted={"back", "not-merged"}) == expected


def test_marker_is_gits_own():
    assert name_marker("lead") == ">>>>>>> lead"

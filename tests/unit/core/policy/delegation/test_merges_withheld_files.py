"""The files of a child's change that `apply` leaves out."""

import pytest

from oah.core.parsing.patch import split_patch
from oah.core.policy.delegation.merges import EditLimits, is_withheld

LIMITS = EditLimits(top="/shop", cwd="/shop", rules=[["Edit(//shop/LICENSE)"]])


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [("LICENSE", "notes", True), ("notes", "LICENSE", True), (".mcp.json", "notes", True), ("draft", "notes", False)],
)
def test_rename_needs_the_right_to_edit_both_paths(old, new, expected):
    patch = f"diff --git a/{old} b/{new}\nsimilarity index 100%\nrename from {old}\nrename to {new}\n"
    [file] = split_patch(patch.encode())
    assert is_withheld(file, LIMITS.forbids) == expected


@pytest.mark.parametrize("header", ["index 1111111..2222222", "new file mode", "deleted file mode"])
@pytest.mark.parametrize(("mode", "expected"), [("160000", True), ("100644", False)], ids=["submodule", "file"])
def test_every_kind_of_change_to_a_submodule_is_withheld(header, mode, expected):
    [file] = split_patch(f"diff --git a/vendor b/vendor\n{header} {mode}\n".encode())
    assert is_withheld(file, LIMITS.forbids) == expected

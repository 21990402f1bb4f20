"""A publication names the files whose change the previous diff lacked."""

import pytest

from oah.core.policy.repositories.unreviewed import describe_unreviewed

SECOND_HUNK = b"@@ -9 +9 @@\n-x\n+y\n"


def edit(path, line="new", *, context="same", ids="1..2", mode="100644"):
    header = f"diff --git a/{path} b/{path}\nindex {ids} {mode}\n--- a/{path}\n+++ b/{path}\n"
    return f"{header}@@ -1,2 +1,2 @@\n {context}\n-old\n+{line}\n".encode()


def binary(ids):
    return f"diff --git a/p b/p\nindex {ids} 100644\nGIT binary patch\nliteral 1\nx\n".encode()


@pytest.mark.parametrize(
    ("reviewed", "published", "named"),
    [
        (edit("a"), edit("a"), None),
        (edit("a"), edit("a", context="newer base", ids="3..4"), None),
        (edit("a") + edit("merged"), edit("a"), None),
        (binary("1..2"), binary("1..2"), None),
        (edit("a"), edit("a") + edit("b"), "`b`"),
        (edit("a"), edit("a", "formatted"), "`a`"),
        (edit("a", "two words"), edit("a", "two others"), "`a`"),
        (edit("a"), edit("a") + b"-removed\n", "`a`"),
        (edit("a") + SECOND_HUNK, edit("a", "formatted") + SECOND_HUNK, "`a`"),
        (edit("a"), edit("a", mode="100755"), "`a`"),
        (binary("1..2"), binary("1..3"), "`p`"),
    ],
)
def test_files_with_other_changed_lines_are_named(reviewed, published, named):
    warning = describe_unreviewed(reviewed, published)
    assert (warning and warning.partition(": ")[2]) == named


@pytest.mark.parametrize(("reviewed", "published"), [(None, edit("a")), (edit("a"), None)])
def test_diff_that_cannot_be_read_gives_a_warning(reviewed, published):
    assert describe_unreviewed(reviewed, published).startswith("the publication could not be compared")

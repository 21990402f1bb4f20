"""Where the findings of a review appear."""

import pytest

from oah.core.model.forges.review import FileDiff, Finding, ReviewDraft
from oah.features.watches.rules import findings
from oah.features.watches.rules.requests import mark
from tests.support.samples.watch_views import PULL, comment, view

HUNKS = "@@ -2,3 +2,4 @@ def f():\n one\n-two\n+total = price * 2\n+}\n four\n@@ -20 +21 @@\n-a\n+b\n\\ No newline\n"
DIFFS = (
    FileDiff("a.py", "a.py", HUNKS),
    FileDiff("new name.py", "old.py", HUNKS),
    FileDiff("gone.py", "gone.py", "--- a/gone.py\n+++ /dev/null\n@@ -1,2 +0,0 @@\n-one\n-two\n"),
    FileDiff("logo.png", "logo.png", ""),
)


def finding(path="a.py", first=3, last=None, **fields):
    return Finding(**{"path": path, "first": first, "last": first if last is None else last, "text": "Wrong", **fields})


def place(*found, comments=(), diffs=DIFFS):
    return findings.place(ReviewDraft("c" * 40, "Good", "Bye", found), "review-r", view(PULL, comments).item, diffs)


@pytest.mark.parametrize(
    ("found", "path", "lines", "is_old"),
    [
        (finding(), "a.py", [(None, 3)], False),
        (finding(first=5), "a.py", [(4, 5)], False),
        (finding(first=2, last=4), "a.py", [(2, 2), (None, 3), (None, 4)], False),
        (finding(first=5, last=9), "a.py", [(4, 5)], False),
        (finding(first=3, last=21), "a.py", [(None, 21)], False),
        (finding(is_old=True), "a.py", [(3, None)], True),
        (finding("./a.py"), "a.py", [(None, 3)], False),
        (finding("b/a.py"), "a.py", [(None, 3)], False),
        (finding("old.py"), "new name.py", [(None, 3)], False),
        (finding("gone.py", 2), "gone.py", [(2, None)], True),
    ],
)
def test_finding_in_the_diff_becomes_a_comment_on_its_lines(found, path, lines, is_old):
    placed = place(found)
    [only] = placed.comments
    assert (only.path, [(each.old, each.new) for each in only.lines], only.is_old) == (path, lines, is_old)
    assert placed.summary == "**Review of cccccccccccc**\n\nGood\n\nFindings on lines of the diff: 1.\n\nBye"


@pytest.mark.parametrize(
    "found",
    [finding(first=999), finding(first=6), finding(first=0), finding("caller.py"), finding("logo.png"), finding("")],
)
def test_any_other_finding_goes_into_the_summary(found):
    placed = place(found)
    assert (placed.comments, "Wrong" in placed.summary) == ((), True)


@pytest.mark.parametrize(
    ("fields", "can_apply"),
    [
        ({"last": 4, "suggestion": "\tx = 1"}, True),
        ({"suggestion": ""}, True),
        ({"last": 9, "suggestion": "x = 1"}, False),
        ({"is_old": True, "suggestion": "x = 1"}, False),
        ({"suggestion": "/close"}, False),
        ({"suggestion": "```\n@all"}, False),
        ({"suggestion": "x" * 20_000}, False),
    ],
)
def test_suggestion_can_be_applied_only_if_it_replaces_the_named_lines_unchanged(fields, can_apply):
    [only] = place(finding(**fields)).comments
    text = only.write("suggestion")
    assert ("```suggestion" in text, "Suggested code" in text, "\n/close" in text) == (can_apply, not can_apply, False)
    assert fields["suggestion"] or text.endswith("```suggestion\n```"), "an empty line would replace the deleted ones"


def test_text_notifies_nobody_and_the_most_severe_finding_comes_first():
    first, second = place(finding(text="Ask @all", severity="low"), finding(first=4, severity="high")).comments
    assert ("**High** `a.py:4`" in first.text, "@all" in second.text) == (True, False)


@pytest.mark.parametrize(
    ("earlier", "later", "by_token", "is_repeated"),
    [(3, 13, True, True), (4, 14, True, True), (3, 14, True, False), (4, 17, True, False), (3, 13, False, False)],
)
def test_only_the_same_remark_on_the_same_code_is_a_repeat(earlier, later, by_token, is_repeated):
    posted = comment(place(finding(first=earlier)).comments[0].text, kind="line", by_token=by_token)
    moved = [FileDiff("a.py", "a.py", "@@ -0,0 +13,5 @@\n+  total = price * 2\n+}\n+\n+other\n+}\n")]
    placed = place(finding(first=later), comments=[posted, comment(mark("status", "Idle"))], diffs=moved)
    assert (len(placed.comments), "already has: 1" in placed.summary) == (not is_repeated, is_repeated)
    others = (finding(first=later, text="Wrong, and an injection"), finding(first=later, severity="high"))
    assert len(place(*others, comments=[posted], diffs=moved).comments) == 2


def test_findings_beyond_fifty_are_in_the_summary():
    placed = place(*(finding(text=f"Remark {number}") for number in range(60)))
    assert (len(placed.comments), placed.summary.count("Remark")) == (50, 10)


def test_review_of_an_earlier_commit_says_so():
    draft = ReviewDraft("c" * 40, "Good", "", (finding(),))
    assert ["has changed" in findings.write_whole(draft, is_outdated=each) for each in (False, True)] == [False, True]


@pytest.mark.parametrize(
    ("path", "hunks", "is_same"),
    [
        ("a.py", "@@ -70,2 +90,2 @@ def other():\n same\n-old\n+new\n", True),
        ("b.py", "@@ -1,2 +1,2 @@\n same\n-old\n+new\n", False),
        ("a.py", "@@ -1,2 +1,2 @@\n same\n-old\n+ new\n", False),
        ("a.py", "@@ -1,2 +1,2 @@\n elsewhere\n-old\n+new\n", False),
        ("a.py", "@@ -1,2 +1,2 @@\n same\n+old\n-new\n", False),
    ],
)
def test_changes_are_the_same_only_if_their_line_numbers_alone_differ(path, hunks, is_same):
    before = findings.digest_changes([FileDiff("a.py", "a.py", "@@ -1,2 +1,2 @@\n same\n-old\n+new\n")])
    assert (findings.digest_changes([FileDiff(path, path, hunks)]) == before) == is_same

"""An apply counts while the checkout has something left of it."""

from dataclasses import dataclass, field

import pytest

from oah.core.model.sessions.applies import ApplyRecord
from oah.core.policy.sessions import remains
from oah.core.policy.sessions.remains import Traces


@dataclass
class ApplyTarget:
    entries: dict
    renames: dict = field(default_factory=dict)

    def get_entry(self, path):
        return self.entries.get(path, "")


def step(**files):
    """Return a step that has changed each file from its first entry to its second."""
    before = {path: old for path, (old, _) in files.items()}
    after = {path: new for path, (_, new) in files.items()}
    return ApplyRecord(name="step", changes={}, before=before, after=after)


def no_merge():
    raise AssertionError("the entries decide this case")


EDIT = step(a=("old", "new"))
SECOND_EDIT = step(a=("new", "newer"))
TWO_FILES = step(a=("old", "new"), b=("old", "new"))
UNRECORDED = step()


def test_first_step_of_a_file_gives_its_earlier_entry():
    assert remains.collect_before([EDIT, SECOND_EDIT, step(b=("", "new"))]) == {"a": "old", "b": ""}


@pytest.mark.parametrize(
    ("steps", "entries"),
    [
        ([EDIT], {"a": "new"}),
        ([EDIT, SECOND_EDIT], {"a": "newer"}),
        ([TWO_FILES], {"a": "old", "b": "new"}),
        ([step(a=("old", ""))], {}),
    ],
    ids=["edit", "second edit", "one of two files", "deletion"],
)
def test_file_that_is_as_it_was_written_remains(steps, entries):
    assert remains.has_remains(steps, ApplyTarget(entries), no_merge)


REMAINS = {
    "reset": ([EDIT], ApplyTarget({"a": "old"}), Traces(set()), False),
    "edit beside the applied lines": ([EDIT], ApplyTarget({"a": "mine"}), Traces({"a"}), True),
    "other edit after a reset": ([EDIT], ApplyTarget({"a": "mine"}), Traces(set()), False),
    "reset to a file that conflicts": ([EDIT], ApplyTarget({"a": "old"}), Traces({"a"}), False),
    "second step undid the first": ([EDIT, step(a=("new", "old"))], ApplyTarget({"a": "old"}), Traces(set()), False),
    "trace in a file of no step": ([EDIT], ApplyTarget({"a": "mine"}), Traces({"other"}), False),
    "rename": ([EDIT], ApplyTarget({"z": "new"}, {"a": "z"}), Traces({"z"}), True),
    "rename of an added file": ([step(a=("", "new"))], ApplyTarget({"z": "new"}, {"a": "z"}), Traces({"z"}), True),
    "rewrite": ([EDIT], ApplyTarget({"a": "mine"}), Traces({"a"}, {"a"}), True),
    "rewrite and rename": ([EDIT], ApplyTarget({"z": "mine"}, {"a": "z"}), Traces({"z"}, {"z"}), True),
    "rewrite beside a reset": ([TWO_FILES], ApplyTarget({"a": "mine", "b": "old"}), Traces({"a"}, {"a"}), False),
    "edit beside a reset": ([TWO_FILES], ApplyTarget({"a": "mine", "b": "old"}), Traces({"a"}), True),
    "rewrite beside a conflict that wrote nothing": (
        [step(a=("old", "new"), b=("binary", "binary"))],
        ApplyTarget({"a": "mine", "b": "binary"}),
        Traces({"a"}, {"a"}),
        True,
    ),
    "unrecorded files with a trace": ([UNRECORDED], ApplyTarget({}), Traces({"a"}, {"a"}), True),
    "unrecorded files without one": ([UNRECORDED], ApplyTarget({}), Traces(set()), False),
}


@pytest.mark.parametrize(("steps", "files", "traces", "expected"), REMAINS.values(), ids=REMAINS)
def test_traces_decide_about_files_that_have_changed_since(steps, files, traces, expected):
    assert remains.has_remains(steps, files, lambda: traces) is expected


TAKEN_BACK = {
    "reset": ([EDIT], ApplyTarget({"a": "old"}), set(), ["a"]),
    "edit beside the applied lines": ([EDIT], ApplyTarget({"a": "mine"}), {"a"}, []),
    "other edit after a reset": ([EDIT], ApplyTarget({"a": "mine"}), set(), ["a"]),
    "reset to the first of two versions": ([EDIT, SECOND_EDIT], ApplyTarget({"a": "new"}), {"a"}, ["a"]),
    "rename": ([EDIT], ApplyTarget({"z": "new"}, {"a": "z"}), {"z"}, []),
    "unrecorded files with a trace": ([UNRECORDED], ApplyTarget({}), {"a"}, []),
    "unrecorded files without one": ([UNRECORDED], ApplyTarget({}), set(), ["a"]),
}


@pytest.mark.parametrize(("steps", "files", "affected", "expected"), TAKEN_BACK.values(), ids=TAKEN_BACK)
def test_file_is_taken_back_if_its_applied_change_is_gone(steps, files, affected, expected):
    assert remains.list_taken_back(steps, files, ["a"], lambda: Traces(affected)) == expected


def test_file_that_no_step_has_written_is_not_taken_back():
    assert remains.list_taken_back([EDIT], ApplyTarget({}), ["other"], no_merge) == []


@pytest.mark.parametrize(
    ("steps", "expected"), [([TWO_FILES], ["a", "renamed"]), ([UNRECORDED], ["a", "renamed", "other"])]
)
def test_written_files_are_found_under_either_name(steps, expected):
    files = ApplyTarget({}, {"a": "z", "renamed": "b"})
    assert remains.select_written(steps, files, ["a", "renamed", "other"]) == expected


def test_reset_file_is_as_before_its_latest_apply():
    steps = [step(edited=("old", "new"), added=("", "new"), moved=("", "new")), TWO_FILES, SECOND_EDIT]
    files = ApplyTarget({"a": "new", "b": "old", "edited": "mine", "z": "new"}, {"moved": "z"})
    paths = ["a", "b", "edited", "added", "moved", "unrecorded"]
    assert remains.select_reset(steps, files, paths) == ["a", "b", "added", "unrecorded"]

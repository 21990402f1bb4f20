"""The stored record of an apply, and the records that count."""

import json
from dataclasses import replace

import pytest

from oah.core.model.sessions.applies import (
    WHOLE,
    ApplyRecord,
    MergeStart,
    Position,
    SessionPatch,
    choose_start,
    order_records,
    read_entries,
)
from oah.errors import InvalidRequest

RECORD = ApplyRecord(
    name="000001-ses_1",
    changes={WHOLE: SessionPatch(patch=b"\xff\n", digest="d", base="b", head="h"), "run_2": SessionPatch(patch=b"")},
    before={"a": "100644 1"},
    after={"a": ""},
    conflicts=["a"],
    dropped=["older"],
    seen=["legacy"],
    restored=[],
)
STORED = {
    "changes": {
        "": {"patch": "ÿ\n", "digest": "d", "base": "b", "head": "h"},
        "run_2": {"patch": "", "digest": "", "base": None, "head": None},
    },
    "before": {"a": "100644 1"},
    "after": {"a": ""},
    "conflicts": ["a"],
    "dropped": ["older"],
    "seen": ["legacy"],
}


NEW_RECORD = replace(
    RECORD,
    changes={WHOLE: SessionPatch(digest="d", base="b", head="h", tree="t")},
    position=Position("c", 3),
    missing={"a": ["f0"]},
    restored=["a"],
    is_rejection=True,
    is_only_new=True,
)
NEW_STORED = STORED | {
    "changes": {"": {"patch": "", "digest": "d", "base": "t", "head": "h", "tree_base": "b"}},
    "position": {"head": "c", "moves": 3},
    "missing": {"a": ["f0"]},
    "restored": ["a"],
    "is_rejection": True,
    "is_only_new": True,
}


def test_record_has_a_fixed_format_that_a_later_release_can_extend():
    assert json.loads(NEW_RECORD.encode()) == NEW_STORED
    assert ApplyRecord.decode(RECORD.name, json.dumps(NEW_STORED | {"new": 1}).encode()) == NEW_RECORD


def test_record_of_release_0_10_0_keeps_its_patch():
    assert ApplyRecord.decode(RECORD.name, json.dumps(STORED).encode()) == RECORD
    assert json.loads(RECORD.encode()).items() >= STORED.items()


@pytest.mark.parametrize(
    ("from_base", "only_new", "start"),
    [(False, False, MergeStart.COUNTED), (True, False, MergeStart.BASE), (False, True, MergeStart.LAST)],
)
def test_options_choose_the_start(from_base, only_new, start):
    assert choose_start(from_base=from_base, only_new=only_new) is start


def test_both_options_are_refused():
    with pytest.raises(InvalidRequest, match=r"^from_base and only_new cannot be combined$"):
        choose_start(from_base=True, only_new=True)


@pytest.mark.parametrize(
    "stored", ["{", "{}", "[]", json.dumps(STORED | {"changes": []}), json.dumps(STORED | {"before": {"../a": ""}})]
)
def test_damaged_record_does_not_count(stored):
    assert ApplyRecord.decode("name", stored.encode()) is None


@pytest.mark.parametrize("path", ["", "/etc/passwd", "a/./b", "a/../../b", ".git/config", "a/.git/config", "a\0"])
def test_entry_outside_the_working_tree_is_refused(path):
    with pytest.raises(ValueError, match=r"^invalid path$"):
        read_entries({"fine": "", path: "100644 1"})


def test_zeros_stand_for_a_missing_file():
    stored = {"gone": "000000 0000", ".github/a b": "100755 0abc"}
    assert read_entries(stored) == {"gone": "", ".github/a b": "100755 0abc"}


def record(name, **fields):
    return ApplyRecord(name=name, changes={}, **fields)


@pytest.mark.parametrize(
    ("records", "legacy", "order"),
    [
        ([record("1"), record("2")], [], "1 2"),
        ([record("1", seen=["old"])], ["old"], "old 1"),
        ([record("1", seen=["old"])], ["rollback", "old"], "old 1 rollback"),
        ([record("1", seen=["old"]), record("2", dropped=["old", "1"])], ["old"], "old 1 2"),
    ],
)
def test_records_count_in_the_order_of_their_applies(records, legacy, order):
    assert [each.name for each in order_records(records, [*map(record, legacy)])] == order.split()

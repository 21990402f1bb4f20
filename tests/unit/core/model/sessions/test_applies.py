"""The stored record of an apply, and the records that count."""

import json

import pytest

from oah.core.model.sessions.applies import WHOLE, ApplyRecord, SessionPatch, order_steps, read_entries

STEP = ApplyRecord(
    name="000001-ses_1",
    changes={WHOLE: SessionPatch(patch=b"\xff\n", digest="d", base="b", head="h"), "run_2": SessionPatch(patch=b"")},
    before={"a": "100644 1"},
    after={"a": ""},
    conflicts=["a"],
    dropped=["older"],
    seen=["legacy"],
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


def test_record_has_a_fixed_format_that_a_later_release_can_extend():
    assert json.loads(STEP.encode()) == STORED
    assert ApplyRecord.decode(STEP.name, json.dumps(STORED | {"new": 1}).encode()) == STEP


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


def step(name, **fields):
    return ApplyRecord(name=name, changes={}, **fields)


@pytest.mark.parametrize(
    ("steps", "legacy", "order"),
    [
        ([step("1"), step("2")], [], "1 2"),
        ([step("1", seen=["old"])], ["old"], "old 1"),
        ([step("1", seen=["old"])], ["rollback", "old"], "old 1 rollback"),
        ([step("1", seen=["old"]), step("2", dropped=["old", "1"])], ["old"], "2"),
    ],
)
def test_steps_count_in_the_order_of_their_applies(steps, legacy, order):
    assert [each.name for each in order_steps(steps, [*map(step, legacy)])] == order.split()

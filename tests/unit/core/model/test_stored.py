"""A stored document keeps the keys of a later release, and shows none of them."""

from dataclasses import dataclass

import pytest

from oah.core.model.stored import AnyKey, Shape, build

SHAPE = Shape({"name", "old", "part", "labels", "max_size"}, {"part": Shape({"size"}), "labels": Shape(AnyKey())})


@pytest.mark.parametrize(
    ("stored", "read"),
    [
        ({"name": "a", "new": 1}, {"name": "a"}),
        ({"part": {"size": 1, "new": 1}}, {"part": {"size": 1}}),
        ({"part": None}, {"part": None}),
        ({"labels": {"any": "x"}}, {"labels": {"any": "x"}}),
        ("text", "text"),
    ],
)
def test_reader_gets_only_known_keys(stored, read):
    assert SHAPE.read(stored) == read


@pytest.mark.parametrize(
    ("document", "over", "stored"),
    [
        ({"name": "b"}, {"name": "a", "old": 1, "new": 1}, {"name": "b", "new": 1}),
        ({"part": {"size": 2}}, {"part": {"size": 1, "new": 1}}, {"part": {"size": 2, "new": 1}}),
        ({"part": {"size": 2}}, {}, {"part": {"size": 2}}),
        ({"part": None}, {"part": {"new": 1}}, {"part": None}),
        ({}, {"part": {"new": 1}}, {}),
        ({"labels": {"b": 2}}, {"labels": {"a": 1}}, {"labels": {"b": 2}}),
        ({"name": "b"}, None, {"name": "b"}),
    ],
)
def test_writer_replaces_only_known_keys(document, over, stored):
    assert SHAPE.write(document, over=over) == stored


@pytest.mark.parametrize(
    ("stored", "names"),
    [
        ({"max_size": 1, "new": 1, "maximum": 1, "labels": {"max_x": 1}}, []),
        ({"allowed_a": 1, "denied_b": 1, "max_c": 1}, ["allowed_a", "denied_b", "max_c"]),
        ({"max_c": 1, "part": {"require_d": 1}}, ["max_c", "part.require_d"]),
        (None, []),
    ],
)
def test_unknown_restrictions_are_found_by_their_names(stored, names):
    assert SHAPE.list_unknown_restrictions(stored) == names


def test_dataclass_is_built_from_its_own_and_the_decoded_keys():
    @dataclass
    class Record:
        name: str
        size: int

    assert build(Record, {"name": "a", "size": "1", "new": 1}, size=1) == Record("a", 1)

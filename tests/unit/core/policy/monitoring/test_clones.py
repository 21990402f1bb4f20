"""Test which workers count as copies of another."""

from dataclasses import replace

import pytest

from oah.core.policy.monitoring.clones import find_clones
from tests.support.samples.breakers import worker_value
from tests.support.samples.run_values import at


def report(name, started, seen, stamp, disk="disk"):
    return replace(
        worker_value(name, storage_id=disk, start_stamp=stamp, last_seen_at=at(seen)), started_at=at(started)
    )


@pytest.mark.parametrize(
    ("first", "second", "is_clone"),
    [
        ((0, 100, "a.1"), (10, 100, "b.1"), True),
        ((0, 100, "b.1"), (10, 100, "b.1"), False),
        ((0, 99, "a.1"), (10, 99, "b.1"), False),
        ((0, 5, "a.1"), (10, 100, "b.1"), False),
        ((0, 100, None), (10, 100, "b.1"), False),
        ((0, 100, "a.1"), (10, 100, "b.1", "other"), False),
    ],
    ids=["copy", "shared disk", "just started", "restart", "older release", "own disk"],
)
def test_only_a_second_disk_with_the_same_id_is_a_problem(first, second, is_clone):
    found = [(each.cause, each.commands) for each in find_clones([report("b", *second), report("a", *first)])]
    assert found == [("copied_disk", ("oah worker drain b.1",))] * is_clone

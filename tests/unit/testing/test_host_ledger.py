"""Test that the ledger of `make chaos` reveals each kind of violation."""

from collections import Counter

import pytest

from tests.support.hosts.workload import Line, find_violations


@pytest.mark.parametrize(
    ("lines", "expected"),
    [
        ([(1, 1, 0), (1, 1, 0), (1, 2, 1), (2, 1, 1)], []),
        ([(1, 1, 0), (1, 2, 0), (1, 1, 0), (2, 1, 1)], ["order or overlap"]),
        ([(2, 1, 1), (1, 1, 0)], ["order or overlap"]),
        ([(1, 1, 0), (2, 1, 0)], ["files"]),
        ([(1, 1, 0)], ["lost"]),
    ],
)
def test_violation_is_named(lines, expected):
    found = find_violations([Line("s", *line, "host") for line in lines], Counter(s=2))
    assert [each.partition(":")[0] for each in found] == expected

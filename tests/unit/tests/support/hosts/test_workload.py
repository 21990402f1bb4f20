"""Test that the ledger of `make chaos` reveals each kind of violation, and that `make soak` notices growth."""

from collections import Counter

import pytest

from tests.support.hosts.soak import find_growth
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


@pytest.mark.parametrize(
    ("name", "value_at", "is_growing"),
    [
        ("Redis keys", lambda share: 100 * share, True),
        ("Redis keys", lambda share: 100 * min(share, 0.4), False),
        ("Redis keys", lambda share: 900 if share == 0.9 else 100, False),
        ("Memory of the API, MB", lambda share: 100 + 30 * share, True),
        ("Memory of the API, MB", lambda share: 100 + 5 * share, False),
    ],
)
def test_soak_names_a_measure_that_grows_in_its_second_half(name, value_at, is_growing):
    samples = [(step / 20, {name: value_at(step / 20)}) for step in range(20)]
    assert list(find_growth(samples)) == [name] * is_growing

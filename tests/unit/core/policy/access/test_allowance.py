"""The rule by which workspaces share an API process's held requests."""

import pytest

from oah.core.policy.access.allowance import (
    COSTS,
    REQUEST_THREADS,
    Capacity,
    HeldRequest,
    Resource,
    Verdict,
    compute_capacities,
    decide,
)


@pytest.mark.parametrize(
    ("cost", "own", "total", "verdict"),
    [
        (1, 0, 0, Verdict.ADMIT),
        (1, 31, 31, Verdict.ADMIT),
        (1, 32, 32, Verdict.OVER_SHARE),
        (2, 31, 31, Verdict.OVER_SHARE),
        (1, 20, 32, Verdict.OVER_SHARE),
        (1, 12, 32, Verdict.ADMIT),
        (1, 7, 39, Verdict.ADMIT),
        (1, 8, 40, Verdict.OVER_SHARE),
        (1, 0, 47, Verdict.ADMIT),
        (1, 1, 47, Verdict.OVER_SHARE),
        (2, 0, 47, Verdict.FULL),
        (1, 0, 48, Verdict.FULL),
    ],
)
def test_largest_user_is_refused_first(cost, own, total, verdict):
    assert decide(Capacity(32, 16), cost=cost, own=own, total=total) is verdict


@pytest.mark.parametrize(
    ("open_files", "capacity"),
    [(256, Capacity(168, 24)), (1_024, Capacity(672, 96)), (65_536, Capacity(63_488, 1_024))],
)
def test_some_descriptors_are_never_held(open_files, capacity):
    assert compute_capacities(open_files)[Resource.DESCRIPTORS] == capacity


def test_some_threads_are_never_held():
    threads = compute_capacities(1_024)[Resource.THREADS]
    assert REQUEST_THREADS - threads.open - threads.reserve == 8


def test_every_kind_has_a_cost_and_every_resource_a_capacity():
    assert all(COSTS[kind][Resource.DESCRIPTORS] for kind in HeldRequest)
    assert compute_capacities(1_024).keys() == set(Resource)

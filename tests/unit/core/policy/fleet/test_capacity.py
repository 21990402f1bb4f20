"""Tests for the number of new runs that a worker accepts."""

from datetime import timedelta

import pytest

from oah.core.model.fleet.capacity import Limit, Room
from oah.core.policy.fleet import capacity
from oah.core.policy.fleet.capacity import (
    STARTUP_PERIOD,
    CapacityView,
    Memory,
    StartedAgent,
    compute_reservation,
    compute_room,
    estimate_memory,
)


def memory(headroom, reserved=0):
    return Memory(headroom=headroom, free=headroom + 100, reserved=reserved)


@pytest.mark.parametrize(
    ("state", "room"),
    [
        pytest.param({"used": 3}, Room(5), id="slots"),
        pytest.param({"used": 9}, Room(0), id="more in use than there are"),
        pytest.param({"waiting": 64}, Room(8), id="at the waiting limit"),
        pytest.param({"waiting": 70}, Room(2, Limit.WAITING), id="over the waiting limit"),
        pytest.param({"waiting": 80}, Room(0, Limit.WAITING), id="far over the waiting limit"),
        pytest.param({"used": 8, "waiting": 80}, Room(0), id="full anyway"),
        pytest.param({"memory": memory(5000)}, Room(8), id="enough memory"),
        pytest.param({"memory": memory(1000)}, Room(3, Limit.MEMORY), id="memory for some"),
        pytest.param({"used": 3, "memory": memory(1000, 900)}, Room(0, Limit.MEMORY), id="memory is reserved"),
        pytest.param({"memory": memory(50)}, Room(1, Limit.MEMORY), id="an empty worker tries one"),
        pytest.param({"waiting": 2, "memory": memory(50)}, Room(1, Limit.MEMORY), id="parents need their children"),
        pytest.param({"waiting": 2, "questions": 2, "memory": memory(50)}, Room(0, Limit.MEMORY), id="questions"),
        pytest.param({"waiting": 2, "questions": 2, "memory": memory(250)}, Room(1, Limit.MEMORY), id="a tight fit"),
    ],
)
def test_room(state, room):
    assert compute_room(CapacityView(slots=8, waiting_limit=64, **state), weight=1, expected_bytes=300) == room


def test_unknown_needs_do_not_limit_a_profile():
    view = CapacityView(slots=8, used=1, waiting_limit=64, memory=memory(0))
    assert compute_room(view, weight=3, expected_bytes=0) == Room(2)


@pytest.mark.parametrize(
    ("declared", "finished", "running", "expected"),
    [(0, [], [], 0), (300, [10, 10], [], 300), (300, [400, 800], [10], 600), (0, [10], [500, 700], 600)],
)
def test_estimate_is_the_largest_source(declared, finished, running, expected):
    assert estimate_memory(declared, finished, running) == expected


def test_reservation_covers_what_new_agents_lack_and_the_growth_of_all():
    agents = [
        StartedAgent(age=timedelta(0), expected=300, current=0),
        StartedAgent(age=timedelta(seconds=5), expected=300, current=200),
        StartedAgent(age=timedelta(seconds=5), expected=300, current=900),
        StartedAgent(age=STARTUP_PERIOD, expected=300, current=40),
    ]
    assert compute_reservation(agents) == 300 + 100 + 225 + 10


@pytest.mark.parametrize(("estimates", "peaks"), [([], []), ([0, 0], []), ([0, 0, 1], [1]), ([9, 2, 5, 0, 7], [7])])
def test_new_worker_inherits_the_median_of_the_known_estimates(estimates, peaks):
    assert capacity.inherit_peaks(estimates) == peaks


def test_one_finished_run_sets_the_estimate():
    assert capacity.estimate_memory(10, [300], []) == 300


@pytest.mark.parametrize(("free", "fitting"), [(99, 0), (100, 1)])
def test_worker_with_only_questions_takes_a_run_that_fits_in_the_free_memory(free, fitting):
    view = capacity.CapacityView(slots=2, questions=1, waiting_limit=4, memory=capacity.Memory(headroom=0, free=free))
    assert capacity.count_fitting_agents(view, 100) == fitting


def test_waiting_runs_over_the_limit_leave_room_for_whole_runs_only():
    view = capacity.CapacityView(slots=4, waiting=1, waiting_limit=0)
    assert capacity.compute_room(view, weight=2, expected_bytes=0).runs == 1

"""Tests for the slot weights of a worker's lanes."""

from oah.core.model.dispatch.lane import Lane
from oah.core.policy.dispatch.heavy_runs import HeavyWait
from oah.worker.capacity.lane_shares import LaneShares
from tests.support.harnesses.worker_components import build_shares

LIGHT, HEAVY, HUGE = Lane("default", "light"), Lane("default", "heavy"), Lane("default", "huge")
WEIGHTS = {"light": 1, "heavy": 6, "huge": 99}


def shares(*lanes: Lane, slots: int = 8) -> LaneShares:
    return build_shares(lanes, WEIGHTS.__getitem__, slots)


def test_weight_is_capped_at_worker_slots() -> None:
    of = shares(LIGHT, HUGE)
    assert (of.weight("huge"), of.heaviest, of.weights, of.distinct_weights) == (8, 8, {"huge": 8}, {1, 8})


def test_fitting_lanes_depend_on_idle_slots() -> None:
    of = shares(LIGHT, HEAVY)
    assert (of.claimable_lanes(8), of.claimable_lanes(5), of.claimable_lanes(0)) == ((LIGHT, HEAVY), (LIGHT,), ())


def test_lanes_count_as_reserved_only_while_slots_are_kept() -> None:
    of = shares(LIGHT, HEAVY)
    of.heavy_wait = HeavyWait(6, keeps_until=5.0)
    assert of.reserved_lanes == (HEAVY,)
    of.heavy_wait = HeavyWait(6, in_the_way=frozenset())
    assert of.reserved_lanes == ()

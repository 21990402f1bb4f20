"""Tests for sharing slots between weighted lanes without overcommit or starvation."""

from __future__ import annotations

from collections import Counter
from itertools import cycle

from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.dispatch.lane import Lane
from oah.worker.capacity.lane_shares import RESERVE_AFTER_SECONDS, LaneShare, LaneShares
from tests.support.examples import examples
from tests.support.harnesses.worker_components import build_shares

LIGHT, HEAVY, HUGE = Lane("default", "light"), Lane("default", "heavy"), Lane("default", "huge")
WEIGHTS = {"light": 1, "heavy": 6, "huge": 99}


def shares(*lanes: Lane, slots: int = 8) -> LaneShares:
    return build_shares(lanes, WEIGHTS.__getitem__, slots)


def sweep(of: LaneShares, idle: int) -> list[LaneShare]:
    """Return the shares offered for one hint when every claim is empty."""
    of.begin()
    found = []
    while not found or of.has_remaining:
        found.append(of.next(idle))
    return found


def test_lanes_of_one_weight_are_claimed_at_once() -> None:
    of = shares(LIGHT)
    assert (sweep(of, 8), of.mixed, of.claimable_lanes(1), of.claimable_lanes(0)) == (
        [LaneShare((LIGHT,), 8)],
        False,
        (LIGHT,),
        (),
    )
    assert of.next(3) == LaneShare((LIGHT,), 3)
    heavy = shares(HEAVY)
    assert [heavy.next(idle).want for idle in (8, 12, 6)] == [1, 2, 1]
    assert heavy.next(5) == LaneShare((), 5)


def test_weight_is_capped_at_worker_slots() -> None:
    of = shares(LIGHT, HUGE)
    assert (of.weight("huge"), of.heaviest) == (8, 8)
    assert LaneShare((HUGE,), 1) in sweep(of, 8)
    assert [share.lanes for share in sweep(of, 7)] in ([(LIGHT,)], [(LIGHT,), ()])


def test_weights_take_turns_being_first() -> None:
    of = shares(LIGHT, HEAVY)
    first = Counter(sweep(of, 8)[0].lanes for _ in range(10))
    assert first == {(LIGHT,): 5, (HEAVY,): 5}


def test_fitting_lanes_depend_on_idle_slots() -> None:
    of = shares(LIGHT, HEAVY)
    assert (of.claimable_lanes(8), of.claimable_lanes(5), of.claimable_lanes(0)) == ((LIGHT, HEAVY), (LIGHT,), ())


def test_slots_are_reserved_for_waiting_heavy_lane() -> None:
    of = shares(LIGHT, HEAVY)
    of.update_demand({HEAVY: 1}, now=0.0)
    of.update_demand({HEAVY: 1}, now=RESERVE_AFTER_SECONDS - 1)
    assert of.claimable_lanes(2) == (LIGHT,)
    of.update_demand({HEAVY: 1}, now=RESERVE_AFTER_SECONDS)
    assert (of.reserved_lanes, of.claimable_lanes(2), sweep(of, 5)) == ((HEAVY,), (), [LaneShare((), 5)])
    assert of.claimable_lanes(6) == (HEAVY,)
    assert LaneShare((HEAVY,), 1) in sweep(of, 6)
    assert (of.reserved_lanes, of.claimable_lanes(5)) == ((), (LIGHT,))


def test_reservation_ends_when_lane_empties() -> None:
    of = shares(LIGHT, HEAVY)
    for now in (0.0, RESERVE_AFTER_SECONDS):
        of.update_demand({HEAVY: 1}, now=now)
    of.update_demand({}, now=RESERVE_AFTER_SECONDS + 1)
    assert (of.reserved_lanes, of.claimable_lanes(2)) == ((), (LIGHT,))


@examples(60)
@given(
    st.integers(2, 16),
    st.lists(st.sampled_from([LIGHT, HEAVY, HUGE]), min_size=1, max_size=20),
    st.lists(st.integers(1, 9), min_size=1, max_size=5),
)
def test_no_overcommit_or_starvation(slots: int, queue: list[Lane], lives: list[int]) -> None:
    """Every heavy run eventually starts despite an endless stream of light runs."""
    of, life = shares(LIGHT, HEAVY, HUGE, slots=slots), cycle(lives)
    ready, running = Counter(queue), list[tuple[Lane, int]]()
    for now in range(1000):
        ready[LIGHT] += slots
        running = [(lane, end) for lane, end in running if end > now]
        idle = slots - sum(of.weight(lane.profile) for lane, _ in running)
        of.update_demand(+ready, now=now)
        of.begin()
        while idle > 0:
            share = of.next(idle)
            taken = [lane for lane in share.lanes for _ in range(ready[lane])][: share.want]
            ready -= Counter(taken)
            running += [(lane, now + next(life)) for lane in taken]
            idle -= sum(of.weight(lane.profile) for lane in taken)
            if not of.has_remaining:
                break
        assert idle >= 0
        if not ready[HEAVY] and not ready[HUGE]:
            return
    raise AssertionError(f"{ready} never ran")

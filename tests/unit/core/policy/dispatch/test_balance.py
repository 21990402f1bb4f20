"""Tests for dividing ready runs among workers."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oah.core.model.fleet.capacity import Offer
from oah.core.model.ids import WorkerId
from oah.core.policy.dispatch.balance import compute_share, rank_peers

SHELL = ["shell"]


def offer(load=0, slots=8, *, name="w", profile="shell", weight=1):
    room = (slots - load) // weight
    return Offer(worker_id=WorkerId(name), slots=slots, load=load, room={profile: room} if room else {})


@pytest.mark.parametrize(
    ("own", "peers", "ready", "share"),
    [
        pytest.param(offer(), [offer()] * 3, 16, 4, id="an even share of a burst"),
        pytest.param(offer(), [offer()] * 3, 19, 4, id="the remainder goes to others first"),
        pytest.param(offer(), [], 16, 8, id="alone"),
        pytest.param(offer(), [offer(8)] * 3, 5, 8, id="the others are full"),
        pytest.param(offer(), [offer(profile="python")], 8, 8, id="the other serves another profile"),
        pytest.param(offer(2), [offer()] * 3, 1000, 6, id="a backlog fills everyone"),
        pytest.param(offer(1), [offer()], 1, 1, id="one run ahead"),
        pytest.param(offer(2), [offer()], 1, 0, id="two runs ahead"),
        pytest.param(offer(), [offer(6), offer(6)], 6, 6, id="a new worker catches up"),
        pytest.param(offer(slots=24), [offer()], 16, 12, id="by size"),
        pytest.param(offer(8), [offer(7), offer(7)], 1, 0, id="full"),
        pytest.param(offer(6), [offer(1)], 1, 0, id="far ahead of a busy peer"),
        pytest.param(offer(), [replace(offer(), room={"shell": 1})], 6, 5, id="a peer with little room"),
    ],
)
def test_share(own, peers, ready, share):
    assert compute_share(own, peers, SHELL, ready=ready, weight=1) == share


def test_heavy_runs_are_shared_by_weight():
    assert compute_share(offer(weight=3), [offer(weight=3)] * 2, SHELL, ready=3, weight=3) == 1
    assert compute_share(offer(6, 24, weight=3), [offer(0, 24, weight=3)], SHELL, ready=6, weight=3) == 2


def test_peers_with_room_are_ranked_by_load_per_slot():
    peers = [offer(4, name="half"), offer(8, name="full"), offer(4, 16, name="quarter")]
    assert [each.worker_id for each in rank_peers(peers, SHELL)] == ["quarter", "half"]


@given(st.integers(2, 6), st.integers(1, 60), st.data())
def test_burst_is_shared_within_two_runs_in_any_interleaving(workers, ready, data):
    """Workers decide, claim and publish in any order, so each may act on offers that are out of date."""
    loads, published, decided = [0] * workers, [0] * workers, [0] * workers
    expected = min(ready, 8 * workers)

    def step(index):
        nonlocal ready
        if decided[index]:
            taken, decided[index] = min(decided[index], ready), 0
            loads[index], ready = loads[index] + taken, ready - taken
            return
        published[index] = loads[index]
        peers = [offer(load) for other, load in enumerate(published) if other != index]
        decided[index] = ready and compute_share(offer(loads[index]), peers, SHELL, ready=ready, weight=1)

    for index in data.draw(st.lists(st.integers(0, workers - 1), max_size=60)):
        step(index)
    for index in list(range(workers)) * 20:
        step(index)
    assert sum(loads) == expected
    assert max(loads) - min(loads) <= 2

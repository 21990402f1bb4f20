"""Test how a worker's failures are compared with the results of its peers."""

from dataclasses import replace

import pytest

from oah.core.model.dispatch.breaker import Avoidance
from oah.core.policy.dispatch.avoidance import Comparison, PeerResults, Streak, is_workers_fault, list_substitutes
from tests.support.samples.breakers import LANE, worker_value
from tests.support.samples.run_values import at

CODE = "provider_unavailable"
STREAK = Streak(worker_id="me.1", workspace_id="ws", lane=LANE, code=CODE, circuit_id="brk", since=at(0), failures=3)
AVOIDANCE = Avoidance(
    workspace_id="ws", workspace="shop", profile=LANE.profile, code=CODE, since=at(0), runs=3, is_confirmed=False
)
SUCCESS = {"peers": {"peer.1": PeerResults(completed=1)}}


@pytest.mark.parametrize(
    ("seen", "is_blamed"),
    [
        ({}, False),
        (SUCCESS, True),
        ({"peers": {"peer.1": PeerResults(completed=1, failed=1)}}, False),
        ({**SUCCESS, "is_shared_fault": True}, False),
    ],
)
def test_worker_is_blamed_only_after_a_success_elsewhere(seen, is_blamed):
    assert is_workers_fault(Comparison(**seen)) is is_blamed


@pytest.mark.parametrize(
    ("peer", "seen", "is_urgent", "can_substitute"),
    [
        ({"busy": 4}, {}, False, True),
        ({"busy": 4}, {}, True, False),
        ({"busy": 3}, {}, True, True),
        ({"id": "me.1"}, {}, False, False),
        ({}, {"is_shared_fault": True}, False, False),
        ({"cordoned": True}, {}, False, False),
        ({"avoidances": (AVOIDANCE,)}, {}, False, False),
        ({"avoidances": (replace(AVOIDANCE, workspace_id="other"),)}, {}, False, True),
        ({}, {"peers": {"peer.1": PeerResults(failed=1)}}, False, False),
        ({}, {"peers": {"peer.1": PeerResults(completed=1, failed=1)}}, False, True),
    ],
)
def test_work_goes_only_to_a_peer_that_can_do_it(peer, seen, is_urgent, can_substitute):
    found = list_substitutes(STREAK, Comparison(**seen), [worker_value(**peer)], is_urgent=is_urgent)
    assert bool(found) is can_substitute

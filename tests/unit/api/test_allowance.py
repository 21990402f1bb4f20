"""A workspace's slow polls and lists delay only its own queries."""

import asyncio
import threading

import pytest

from oah.api.allowance import LISTS_PER_WORKSPACE, POLLS_PER_WORKSPACE, Allowance, Holder
from oah.core.policy.access.allowance import compute_capacities
from oah.ports.telemetry import NullTelemetry
from tests.support import eventually

HEAVY = Holder(workspace_id="heavy")
STEADY = Holder(workspace_id="steady")


@pytest.fixture
def allowance():
    return Allowance(compute_capacities(1024), NullTelemetry())


def test_poll_overtakes_the_queued_polls_of_another_workspace(allowance):
    queries = []
    release = threading.Event()

    def query_slowly():
        queries.append(HEAVY)
        release.wait()

    async def poll_all():
        polls = [asyncio.create_task(allowance.poll(HEAVY, query_slowly)) for _ in range(POLLS_PER_WORKSPACE + 1)]
        try:
            await asyncio.to_thread(eventually, lambda: len(queries) >= POLLS_PER_WORKSPACE)
            polls.append(asyncio.create_task(allowance.poll(STEADY, lambda: queries.append(STEADY))))
            await asyncio.to_thread(eventually, lambda: STEADY in queries)
        finally:
            release.set()
            await asyncio.gather(*polls)

    asyncio.run(poll_all())
    assert queries == [*[HEAVY] * POLLS_PER_WORKSPACE, STEADY, HEAVY]


def test_lists_use_up_only_their_own_workspaces_turns(allowance):
    async def take_turns():
        turns = allowance.get_list_turns(HEAVY)
        for _ in range(LISTS_PER_WORKSPACE):
            await turns.acquire()
        return [allowance.get_list_turns(each).locked() for each in (HEAVY, STEADY)]

    assert asyncio.run(take_turns()) == [True, False]

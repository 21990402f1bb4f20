"""Test clock jumps on the Redis host."""

from collections.abc import Iterator

import pytest

from tests.support import eventually
from tests.support.harnesses.scenes import LEASE, LIFE, OutageHarness, boottime, open_outage_harness
from tests.support.servers.servers_sql import PostgresServer
from tests.support.servers.shifted_clock import ShiftedRedis

pytestmark = pytest.mark.chaos


@pytest.fixture(scope="module")
def server() -> ShiftedRedis:
    return ShiftedRedis()


@pytest.fixture(scope="module")
def scene(postgres_server: PostgresServer, server: ShiftedRedis) -> Iterator[OutageHarness]:
    with open_outage_harness(postgres_server, server, slots=12) as found:
        yield found


def test_redis_clock_jump_does_not_reassign_live_sessions(scene: OutageHarness, server: ShiftedRedis) -> None:
    """A one-minute jump expires all leases.

    Workers with fresh SQL marks are unaffected. The others lose their agents first and their sessions one lease period
    later.
    """
    with scene.act() as act:
        with scene.only("worker-2"):
            fresh = act.submit_all(act.sessions(4), "20")
            act.wait_running(fresh)
        with scene.only("worker-1"):
            blind = act.submit_all(act.sessions(2), "30")
            act.wait_running(blind)
        scene.near.sql.stall()
        cut = boottime()
        eventually(
            lambda: boottime() > cut + LEASE + 1, within=LEASE + 5, description="its marks are older than a lease"
        )
        assert {row["attempt"] for row in act.rows().values()} == {1}
        server.shift(60)
        jumped = boottime()
        assert 59 < server.off_by() < 61
        eventually(
            lambda: [x for x in act.lines() if x.attempt == 2], within=40, every=0.2, description="a successor writes"
        )
        died = max(line.at for line in act.lines() if line.run in blind and line.attempt == 1) / 1e9
        first = min(line.at for line in act.lines() if line.attempt == 2) / 1e9
        print(f"last line {died - jumped:.2f} s after the jump, first of a successor {first - jumped:.2f} s after it")
        assert died <= jumped + LIFE + 0.5
        assert first >= jumped + LEASE - 0.1
        scene.near.heal()
        for run in blind:
            act.client.cancel(run)
        act.wait_terminal(within=40)
        act.untouched(fresh)

"""Test how real workers share a burst, and what they report when waiting runs fill them."""

import os
from collections import Counter

import pytest

from oah.worker.dispatch.balancer import PATIENCE_SECONDS
from tests.support.harnesses.arena import open_fleet_harness
from tests.support.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.timeout(240)]


def own_settings(directory, url, redis):
    return {"worker-5": {"OAH_WORKER__POOL": "small", "OAH_WORKER__SLOTS": "1", "OAH_WORKER__WAITING": "1"}}


@pytest.fixture(scope="module")
def arena(postgres_server):
    with open_fleet_harness(postgres_server, workers=5, slots=8, lease_seconds=30, own=own_settings) as opened:
        yield opened


def test_idle_workers_share_each_burst(arena, short_tmp):
    """A worker that stalls for longer than the others wait for it gets no share. That invalidates the burst."""
    os.mkfifo(gate := short_tmp / "gate")
    offers = arena.redis.client()

    def all_idle():
        found = offers.hvals("oah:{0}:offers:default")
        return len(found) == 4 and all(b'"load": 0' in each for each in found)

    even = 0
    for _ in range(6):
        eventually(all_idle, within=30, description="four idle workers offer their slots")
        runs = arena.submit_all([(arena.session("exec"), f"cat {gate}") for _ in range(16)])
        arena.wait(lambda runs=runs: all(map(arena.worker_of, runs)), *runs[:2], within=30, description="all start")
        loads = Counter(map(arena.worker_of, runs))
        rows = [arena.run(run) for run in runs]
        took = max(row["started_at"] - row["queued_at"] for row in rows).total_seconds()
        is_even = len(loads) == 4 and max(loads.values()) - min(loads.values()) <= 2
        assert is_even or took >= PATIENCE_SECONDS, loads
        for run in runs:
            arena.fleet.client.cancel(run)
        arena.wait_done(*runs)
        if (even := even + is_even) == 2:
            break
    assert even == 2


def test_waiting_runs_that_fill_a_worker_raise_the_pool_load(arena):
    client = arena.fleet.client
    asking = [arena.submit(arena.session("inky", pool="small"), "[[permission]]\nhello") for _ in range(2)]
    arena.wait(
        lambda: all(arena.run(run)["status"] == "waiting_tool" for run in asking), within=60, description="both ask"
    )
    blocked = arena.submit(arena.session("exec", pool="small"), "true")

    def cause():
        reason = client.run(blocked)["wait_reason"]
        return reason if reason.get("limited_by") else None

    reason = eventually(cause, within=30, description="the wait reason names the cause")
    assert (reason["code"], reason["limited_by"]) == ("no_free_slot", ["waiting"])
    eventually(lambda: client.pool("small")["load"] == 2, within=30, description="the load needs a second worker")
    assert (client.pool("small")["blocked"], client.pool("small")["idle_slots"]) == (1, 0)
    client.cancel(asking[0])
    assert arena.wait_done(blocked)[0]["status"] == "completed"

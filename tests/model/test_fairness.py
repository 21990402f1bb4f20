"""Test scheduling fairness with the real scripts and policy in simulated time."""

from collections import Counter
from contextlib import closing
from typing import Any

import pytest

from benchmarks.fairness import Pool, classes, flood, p95, weights
from oah.core.model.dispatch.group import ALL, Group, GroupKind
from oah.core.model.ids import EpochId, WorkspaceId
from oah.core.model.runs.run import ReadyClass
from oah.ports.broker.protocol import Broker, GroupCap, WorkspaceLimit
from tests.support.servers.servers_redis import open_epoch


def test_large_backlog_does_not_starve_small_workspace(valkey_server: Any) -> None:
    """Uses 8 slots and 1 s runs. `benchmarks.fairness` measures what the backlog adds to a claim."""
    valkey_server.reset()
    with closing(valkey_server.broker()) as broker:
        found = flood(Pool(broker, open_epoch(broker)), big=100_000, small=10)
        assert found["p95"] < 3.0, found


def test_backlog_fairness_holds_on_every_backend(broker: Broker, epoch: EpochId) -> None:
    assert flood(Pool(broker, epoch), big=400, small=10)["p95"] < 3.0


def test_workspace_shares_follow_weights(real_server: Any) -> None:
    with closing(real_server.broker()) as broker:
        got = weights(Pool(broker, open_epoch(broker)), {"one": 1, "three": 3}, seconds=60)
        assert got["three"] == pytest.approx(3, rel=0.1), got


def test_no_class_starves_and_shares_follow_the_weights(real_server: Any) -> None:
    """With weights 8, 4 and 1 and 8 starts per second, every class starts regularly."""
    with closing(real_server.broker()) as broker:
        found = classes(Pool(broker, open_epoch(broker)), seconds=60)
        starts = {name: facts["starts"] for name, facts in found.items()}
        assert starts["interactive"] / starts["subagent"] == pytest.approx(2, rel=0.2), found
        assert starts["subagent"] / starts["background"] == pytest.approx(4, rel=0.25), found
        assert max(facts["longest_gap"] for facts in found.values()) < 6.0, found


def test_caps_hold_at_every_moment_and_leave_no_slot_idle(real_server: Any) -> None:
    with closing(real_server.broker()) as broker:
        epoch = open_epoch(broker)
        pool = Pool(broker, epoch)
        broker.set_workspace_limits(
            epoch, [WorkspaceLimit(WorkspaceId("capped"), max_active=2), WorkspaceLimit(WorkspaceId("free"))]
        )
        broker.set_group_caps(epoch, [GroupCap(Group(GroupKind.PROFILE, "shell"), 6), GroupCap(ALL, 7)])
        for name in ("capped", "free"):
            pool.submit(name, 300)
        started = pool.run(until=30)
        assert (pool.peak["capped"], pool.peak[""]) == (2, 6)
        assert sum(1 for start in started if start.workspace == "capped") == pytest.approx(60, rel=0.1)
        assert len(started) == pytest.approx(6 * 30, rel=0.1)


def test_priority_does_not_reduce_other_workspace_share(broker: Broker, epoch: EpochId) -> None:
    pool = Pool(broker, epoch)
    pool.submit("loud", 100)
    pool.submit("quiet", 40)
    pool.run(until=2)
    pool.submit("loud", 8, priority=50)
    later = pool.run(until=10)
    urgent = [start for start in later if start.submitted == 2.0]
    assert len(urgent) == 8 and p95(start.waited for start in urgent) < 3.0
    got = Counter(start.workspace for start in later if start.at < 6)
    assert abs(got["loud"] - got["quiet"]) <= 4


def test_suspects_are_not_starved_by_backlog(broker: Broker, epoch: EpochId) -> None:
    pool = Pool(broker, epoch)
    pool.submit("ws", 150)
    pool.submit("ws", 3, ReadyClass.SUSPECT)
    started = pool.run(until=12)
    assert sum(1 for start in started if start.ready_class is ReadyClass.SUSPECT) == 3

"""Test queue depth, age and capped-session statistics on every Redis backend."""

import random
from datetime import timedelta

import pytest

from oah.core.model.dispatch.group import ALL, Group, GroupKind
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import WorkspaceId
from oah.core.model.runs.run import ReadyClass
from oah.ports.broker.protocol import BindRequest, GroupCap, LaneDepth, WorkspaceLimit
from tests.support.harnesses.broker_driver import BACKGROUND, INTERACTIVE, LANE, BrokerDriver

SECOND = timedelta(seconds=1)
OTHER = Lane("pool", "python")


def depths(broker_driver: BrokerDriver) -> dict[tuple[Lane, ReadyClass], tuple[int, int]]:
    """Return (ready, capped) counts by lane and class."""
    found = broker_driver.broker.queue_stats().ready
    return {(depth.lane, depth.ready_class): (depth.sessions, depth.capped) for depth in found if depth.sessions}


def depth(broker_driver: BrokerDriver, ready_class: ReadyClass = INTERACTIVE) -> LaneDepth:
    (found,) = [
        each
        for each in broker_driver.broker.queue_stats().ready
        if each.lane == LANE and each.ready_class is ready_class
    ]
    return found


def cap(broker_driver: BrokerDriver, *caps: tuple[Group, int]) -> None:
    broker_driver.broker.set_group_caps(broker_driver.epoch, [GroupCap(group, limit) for group, limit in caps])


def test_oldest_age_is_per_lane_and_class(broker_driver: BrokerDriver) -> None:
    broker_driver.enqueue_run("a")
    broker_driver.pass_time(10)
    broker_driver.enqueue_run("b", cls=BACKGROUND)
    broker_driver.pass_time(5)
    old, young = depth(broker_driver).oldest, depth(broker_driver, BACKGROUND).oldest
    assert old is not None and 15 * SECOND <= old < 25 * SECOND
    assert young is not None and 5 * SECOND <= young < 15 * SECOND
    assert depth(broker_driver, ReadyClass.SUSPECT) == LaneDepth(LANE, ReadyClass.SUSPECT, 0)


def test_bound_sessions_count_toward_lane_depth(broker_driver: BrokerDriver) -> None:
    broker_driver.enqueue_run("a")
    for session, host in (("b", "h1"), ("c", "h2")):
        broker_driver.enqueue_run(session, cls=BACKGROUND)
        (claimed,) = broker_driver.claim(order=[(LANE, BACKGROUND)]).sessions
        broker_driver.broker.bind(
            broker_driver.epoch, [BindRequest(claimed.session_id, claimed.token, INTERACTIVE, host, SECOND * 60)]
        )
    assert depths(broker_driver) == {(LANE, INTERACTIVE): (3, 0)}


def test_depth_reports_sessions_over_workspace_cap(broker_driver: BrokerDriver) -> None:
    broker_driver.broker.set_workspace_limits(broker_driver.epoch, [WorkspaceLimit(WorkspaceId("small"), 1, 3)])
    for n in range(10):
        broker_driver.enqueue_run(f"s{n}", ws="small")
    broker_driver.enqueue_run("late", ws="small", cls=BACKGROUND)
    assert depths(broker_driver) == {(LANE, INTERACTIVE): (10, 7), (LANE, BACKGROUND): (1, 1)}
    broker_driver.pass_time(60)
    for n in range(4):
        broker_driver.enqueue_run(f"o{n}", ws="other")
    assert len(broker_driver.claim(want=5).sessions) == 5
    assert sum(count - out for count, out in depths(broker_driver).values()) == 2
    while broker_driver.claim(want=5).sessions:
        pass
    broker_driver.enqueue_run("new", ws="other")
    assert depths(broker_driver) == {(LANE, INTERACTIVE): (8, 7), (LANE, BACKGROUND): (1, 1)}
    oldest = depth(broker_driver).oldest
    assert oldest is not None and oldest < 30 * SECOND
    assert depth(broker_driver, BACKGROUND).oldest is None


def test_depth_reflects_profile_global_and_pool_caps(broker_driver: BrokerDriver) -> None:
    for n in range(5):
        broker_driver.enqueue_run(f"a{n}")
        broker_driver.enqueue_run(f"b{n}", lane=OTHER)
    cap(broker_driver, (Group(GroupKind.PROFILE, "shell"), 2), (ALL, 6))
    assert sum(count - out for count, out in depths(broker_driver).values()) == 6
    assert depths(broker_driver)[LANE, INTERACTIVE][1] >= 3
    broker_driver.claim(want=1)
    assert depths(broker_driver)[LANE, INTERACTIVE][0] == 4
    assert depths(broker_driver)[LANE, INTERACTIVE][1] >= 3
    assert sum(count - out for count, out in depths(broker_driver).values()) == 5
    cap(broker_driver, (Group(GroupKind.POOL, "pool"), 0))
    assert {out == count for count, out in depths(broker_driver).values()} == {True}, "the pool is paused"
    assert depth(broker_driver).oldest is None
    assert broker_driver.broker.queue_stats().oldest_ready is not None
    cap(broker_driver)
    assert {out for _, out in depths(broker_driver).values()} == {0}


def test_released_runs_are_counted_as_capped(broker_driver: BrokerDriver) -> None:
    cap(broker_driver, (ALL, 0))
    broker_driver.ensure("r", cls=ReadyClass.RESUME)
    assert depths(broker_driver) == {(LANE, ReadyClass.RESUME): (1, 1)}


@pytest.mark.parametrize("caps_of", ["workspaces", "profiles"])
def test_uncapped_depth_equals_claimable_sessions(broker_driver: BrokerDriver, caps_of: str) -> None:
    """Use random sessions and caps, with some slots already in use."""
    for seed in range(6):
        chance = random.Random(f"{caps_of}{seed}")
        lanes = [Lane("pool", f"{seed}-{name}") for name in ("shell", "python", "small")]
        names = [WorkspaceId(f"{seed}-{n}") for n in range(5)]
        limits = [chance.choice([None, 0, 1, 3, 8]) if caps_of == "workspaces" else None for _ in names]
        broker_driver.broker.set_workspace_limits(
            broker_driver.epoch, [WorkspaceLimit(*each) for each in zip(names, (1,) * 5, limits, strict=True)]
        )
        profiles = (
            [(Group(GroupKind.PROFILE, lane.profile), chance.randint(0, 6)) for lane in lanes]
            if caps_of == "profiles"
            else []
        )
        running = len(broker_driver.broker.list_active_sessions([ALL])[0])
        cap(broker_driver, *profiles, (ALL, running + chance.choice([3, 12, 500])))
        for number in range(30):
            cls = chance.choice([INTERACTIVE, ReadyClass.SUBAGENT, BACKGROUND])
            broker_driver.enqueue_run(f"{seed}-{number}", ws=chance.choice(names), lane=chance.choice(lanes), cls=cls)
        order = [(lane, cls) for cls in (INTERACTIVE, ReadyClass.SUBAGENT, BACKGROUND) for lane in lanes]
        broker_driver.claim(want=chance.randint(0, 5), order=order)
        found = [each for each in broker_driver.broker.queue_stats().ready if each.lane in lanes]
        free = sum(each.sessions - each.capped for each in found)
        taken = 0
        while more := len(broker_driver.claim(want=50, order=order).sessions):
            taken += more
        assert taken == free, (seed, limits, profiles)
        broker_driver.broker.set_workspace_limits(broker_driver.epoch, [WorkspaceLimit(name) for name in names])
        cap(broker_driver)
        while broker_driver.claim(want=50, order=order).sessions:  # Empty the queue for the next seed.
            pass

"""Test that pauses and caps in SQL reach the broker, including after outages and rebuilds."""

import pytest

from oah.core.model.dispatch.group import ALL, Group, GroupKind
from oah.core.model.sessions.session import Placement
from oah.errors import Unavailable
from oah.ports.telemetry import NullTelemetry
from oah.services.dispatch.caps import LimitSync, RecomputeCaps
from tests.support.harnesses.api import SwitchablePort
from tests.support.harnesses.worlds import MakeWorld


def test_leader_syncs_pauses_after_broker_outage(make_world: MakeWorld) -> None:
    world = make_world()
    epoch = world.leaders[0].epochs.refresh()
    broker = SwitchablePort(world.broker)
    governed = LimitSync(world.store.pauses, world.store.access, broker)
    assert governed(epoch) and not governed(epoch)
    world.submit(world.sessions[0])
    world.store.pauses.pause_group(ALL, by="key:1")
    broker.off()
    for _ in range(2):
        with pytest.raises(Unavailable):
            governed(epoch)
    broker.on()
    assert governed(epoch) and not governed(epoch)
    world.workers["w1"].claim(want=3)
    assert not world.workers["w1"].entries
    world.store.pauses.resume_group(ALL, by="key:1")
    assert governed(epoch)
    world.workers["w1"].claim(want=3)
    assert len(world.workers["w1"].entries) == 1


def test_pauses_and_caps_survive_flush(make_world: MakeWorld) -> None:
    world = make_world()
    lane = world.store.sessions.get_session(world.sessions[0], None).lane
    world.store.pauses.set_cap(Group(GroupKind.PROFILE, lane.profile), 1, by="key:1")
    for session in world.sessions:
        world.submit(session)
    world.redis.client.flushall()
    world.lead(0, "check_epoch")
    world.workers["w1"].claim(want=3)
    assert len(world.workers["w1"].entries) == 1
    world.store.pauses.drop_cap(Group(GroupKind.PROFILE, lane.profile), by="key:1")
    world.store.pauses.pause_group(Group(GroupKind.POOL, lane.pool), by="key:1")
    RecomputeCaps(world.store, world.broker, NullTelemetry())(world.leaders[0].epochs.refresh())
    world.workers["w2"].claim(want=3)
    assert not world.workers["w2"].entries


def test_start_of_paused_session_syncs_pause_and_releases_claim(make_world: MakeWorld) -> None:
    """The start detects a pause that the broker missed. The session stays ready."""
    world = make_world()
    epoch = world.leaders[0].epochs.refresh()
    world.submit(world.sessions[0])
    world.store.pauses.pause_group(ALL, by="key:1")
    worker = world.workers["w1"]
    worker.claim(want=1)
    assert len(worker.entries) == 1
    worker.start()
    assert not worker.entries
    assert world.broker.get_leases(epoch, [world.sessions[0]])[0].place is Placement.READY
    worker.claim(want=1)
    assert not worker.entries

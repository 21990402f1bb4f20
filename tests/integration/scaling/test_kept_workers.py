"""Test the size of a pool with workers that must stay or that take no runs."""

import shutil
from pathlib import Path

import pytest

from tests.support.harnesses.scale_world import ScaleWorld, bounds


@pytest.fixture
def world(tmp_path, sqlite_template):
    world = ScaleWorld(Path(shutil.copy(sqlite_template, tmp_path)))
    yield world
    assert world.interrupted == []
    world.close()


@pytest.mark.parametrize(("highest", "kept"), [(False, ["w2", "w4"]), (True, ["w1", "w2", "w3", "w4"])])
def test_hosts_of_sleeping_runs_stay_in_service_until_the_runs_end(world, highest, kept):
    world.have(busy=0, idle=5)
    world.target.highest = highest
    world.tied = {world.units[name].id for name in ("w2", "w4")}
    world.restart("w4")
    leader = world.leader()
    world.passes(leader, 8)
    assert {name: unit.commands for name, unit in world.units.items()} == {name: [] for name in kept}
    world.tied = set()
    world.passes(leader, 6)
    assert world.units == {}


def test_worker_returns_to_service_if_a_run_fell_asleep_as_it_was_chosen(world):
    world.have(busy=2)
    leader = world.leader(bounds(0, 1))
    world.passes(leader, 2)
    [name] = world.going()
    world.units[name].busy, world.tied = 0, {world.units[name].id}
    world.passes(leader, 4)
    assert world.units[name].commands == ["drain", "uncordon"]


def test_worker_that_stays_after_a_drain_is_replaced_when_a_run_waits(world):
    world.have(busy=0, idle=1)
    world.units["w1"].cordoned = world.units["w1"].draining = True
    world.ready = 1
    leader = world.leader()
    world.passes(leader, 15)
    assert world.target.writes == [(2, ())]
    world.ready, world.units["w2"].busy = 0, 1
    world.passes(leader, 5)
    assert world.ended == ["w1"]

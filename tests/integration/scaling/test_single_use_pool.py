"""The autoscaler replaces spent workers, keeps spares and makes room for the children of waiting parents."""

import shutil
from contextlib import closing
from pathlib import Path

import pytest

from oah.core.model.fleet.worker import WorkerUse
from oah.services.scaling.autoscaler import SingleUsePool
from tests.support.harnesses.scale_world import ScaleWorld, bounds


@pytest.fixture
def world(sqlite_template, tmp_path):
    with closing(ScaleWorld(Path(shutil.copy(sqlite_template, tmp_path)))) as world:
        yield world


def lead(world, uses, *, maximum, spares=1):
    def delete(name):
        world.end(name)
        world.target.come()

    world.have(0, len(uses))
    for unit, use in zip(world.units.values(), uses, strict=True):
        unit.use = WorkerUse(use)
    pool = SingleUsePool(spares=spares, delete_worker=delete, keep_pods=lambda *_: None)
    return world.leader(bounds(0, maximum), single_use=pool)


def test_only_spent_workers_are_replaced_and_idle_sessions_count_as_load(world):
    leader = lead(world, ["serving", "spent", "unsaved"], maximum=10, spares=2)
    world.passes(leader, 20)
    assert (world.ended, world.target.size) == (["w2"], 4)


def test_scale_down_waits_until_a_worker_is_spent(world):
    leader = lead(world, ["unsaved", "serving", "fresh"], maximum=0)
    world.passes(leader, 20)
    assert world.ended == ["w3"]
    world.units["w2"].use = WorkerUse.SPENT
    world.passes(leader, 40)
    assert list(world.units) == ["w1"]


@pytest.mark.parametrize(("unsaved", "ready", "size"), [(2, 0, 2), (2, 5, 3), (3, 5, 4), (4, 5, 4)])
def test_unsaved_workers_leave_room_for_one_more_up_to_twice_the_maximum(world, unsaved, ready, size):
    leader = lead(world, ["unsaved"] * unsaved, maximum=2)
    world.ready = ready
    world.passes(leader, 20)
    assert (world.target.size, world.ended) == (size, [])


def test_pool_of_waiting_parents_grows_by_one_worker_and_only_for_children(world):
    leader = lead(world, ["delegating", "delegating"], maximum=2)
    world.ready = 5
    world.passes(leader, 5)
    assert world.target.size == 2
    world.begun_ready = 3
    world.passes(leader, 20)
    assert world.target.size == 3

    world.begun_ready = 0
    world.units["w3"].use = WorkerUse.SPENT
    world.passes(leader, 5)
    assert list(world.units) == ["w1", "w2"]

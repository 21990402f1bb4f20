"""The autoscaler gives each lost pod a substitute, names it, and still shrinks its pool."""

import shutil
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from oah.core.policy.scaling import lost_pods, pod_start
from oah.services.scaling.autoscaler import SingleUsePool
from tests.support.harnesses.kube_world import KubeWorld
from tests.support.harnesses.scale_world import bounds
from tests.support.mocks.kube_api import KubeApi
from tests.support.samples import pod_statuses
from tests.support.samples.pod_statuses import NODE_SILENT, UNREADY, VOLUME_ELSEWHERE

pytestmark = pytest.mark.expensive

FIRST = "oah-worker-0"
CREATING = pod_statuses.status("Pending", pod_statuses.waiting("ContainerCreating"))
NO_IMAGE = pod_statuses.status("Pending", pod_statuses.waiting("ErrImagePull"))


class FaultyWorld(KubeWorld):
    """A pool in which some pods have a fixed status. With `new_status`, every later pod gets that one."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.faults = {}
        self.new_status = None

    def lose(self, name, status, *, terminating=False):
        self.units[name].silent = True
        self.faults[name] = (status, terminating)

    def start(self, name, after):
        unit = super().start(name, after)
        if self.new_status:
            self.lose(name, self.new_status)
        return unit

    def _follow(self):
        super()._follow()
        for name in self.faults.keys() & self.units.keys():
            pod = self.kube.objects["pods", name]
            pod["status"], terminating = self.faults[name]
            claim = {"name": "data", "persistentVolumeClaim": {"claimName": f"data-{name}"}}
            pod["spec"] = {"nodeName": f"node-of-{name}", "volumes": [claim]}
            pod["metadata"]["deletionTimestamp"] = pod_statuses.LATER if terminating else None

    def play(self, leader, minutes):
        self.passes(leader, 4 * minutes, seconds=15)

    @property
    def live(self):
        return sum(each.accepts_runs for each in self._view().workers)

    @property
    def losses(self):
        return lost_pods.read_detail(self.decisions()[-1].detail, datetime.fromtimestamp(self.clock.seconds, UTC))


@pytest.fixture
def world_of(sqlite_template, tmp_path):
    def make(kind="StatefulSet", *, idle=1):
        kube = stack.enter_context(KubeApi().serving())
        world = stack.enter_context(closing(FaultyWorld(Path(shutil.copy(sqlite_template, tmp_path)), kube, kind)))
        world.have(0, idle)
        return world

    with ExitStack() as stack:
        yield make


@pytest.mark.parametrize(
    ("kind", "status", "cause"),
    [
        pytest.param("StatefulSet", NODE_SILENT, "terminating", marks=pytest.mark.journey),
        ("StatefulSet", NODE_SILENT, "node_silent"),
        ("StatefulSet", UNREADY, "worker_silent"),
        ("StatefulSet", VOLUME_ELSEWHERE, "volume_elsewhere"),
        ("StatefulSet", CREATING, "not_started"),
        ("Deployment", NODE_SILENT, "node_silent"),
        ("Deployment", UNREADY, "worker_silent"),
    ],
)
def test_pool_keeps_its_minimum_beside_a_lost_pod_and_under_a_new_leader(world_of, kind, status, cause):
    world = world_of(kind)
    [name] = world.units
    leader = world.leader(bounds(1, 4))
    world.passes(leader)
    world.lose(name, status, terminating=cause == "terminating")
    world.play(leader, 3)
    assert (world.size, world.live) == (2, 1)
    world.play(world.leader(bounds(1, 4), "two"), 4)
    assert (world.size, world.live, world.ended) == (2, 1, [])
    assert [(each.name, each.node, each.cause) for each in world.losses.pods] == [(name, f"node-of-{name}", cause)]


@pytest.mark.parametrize(("minimum", "size"), [(1, 2), (0, 0)])
def test_pool_shrinks_beside_a_lost_pod(world_of, minimum, size):
    world = world_of(idle=4)
    world.ready = 3
    world.lose(FIRST, NODE_SILENT, terminating=True)
    leader = world.leader(bounds(minimum, 4))
    world.play(leader, 3)
    assert (world.size, world.live) == (4, 3)
    world.ready = 0
    world.play(leader, 4)
    assert (world.size, world.live) == (size, minimum)


def test_substitute_comes_when_a_busy_pod_starts_to_leave_and_goes_when_it_is_back(world_of):
    world = world_of()
    unit = world.units[FIRST]
    unit.busy, unit.draining = 1, True
    world.faults[FIRST] = (UNREADY, True)
    leader = world.leader(bounds(1, 4))
    world.play(leader, 2)
    assert (world.size, world.live) == (2, 1)

    unit.busy, unit.draining = 0, False
    world.lose(FIRST, CREATING)
    world.play(leader, 2)
    assert world.ended == []
    unit.silent, world.faults = False, {}
    world.play(leader, 2)
    assert (world.size, world.live, world.losses) == (1, 1, None)


@pytest.mark.parametrize("kind", ["StatefulSet", "Deployment"])
@pytest.mark.parametrize("status", [NO_IMAGE, CREATING, pod_statuses.NEVER_READY], ids=["absent", "slow", "unready"])
def test_broken_image_does_not_grow_the_pool(world_of, kind, status):
    world = world_of(kind)
    world.new_status = status
    world.play(world.leader(bounds(2, 9)), 5)
    assert (world.size, world.losses) == (2, None)


def test_lost_pods_count_toward_the_maximum(world_of):
    world = world_of(idle=2)
    for name in world.units:
        world.lose(name, NODE_SILENT)
    world.play(world.leader(bounds(1, 2)), 3)
    assert (world.size, world.losses.fill_maximum, world.kube.deleted) == (2, True, [])


def test_single_use_pool_keeps_its_spare_beside_a_lost_pod(world_of):
    world = world_of("Deployment")
    world.lose(*world.units, NODE_SILENT)
    pool = SingleUsePool(spares=1, delete_worker=world.end, keep_pods=lambda *_: None)
    world.play(world.leader(bounds(0, 4), single_use=pool), 3)
    assert (world.size, world.live) == (2, 1)


@pytest.mark.parametrize("kind", ["StatefulSet", "Deployment"])
def test_substitute_stays_until_the_worker_of_a_returned_node_reports(world_of, kind):
    world = world_of(kind)
    [name] = world.units
    leader = world.leader(bounds(1, 4))
    world.passes(leader)
    world.lose(name, NODE_SILENT)
    world.play(leader, 3)
    world.lose(name, pod_statuses.NEVER_READY)
    world.play(leader, 3)
    assert (world.size, world.live, [each.cause for each in world.losses.pods]) == (2, 1, ["not_started"])
    world.units[name].silent, world.faults = False, {}
    world.play(leader, 2)
    assert (world.size, world.live, world.losses) == (1, 1, None)


@pytest.mark.parametrize(("status", "minutes"), [(NO_IMAGE, 1), (pod_statuses.NEVER_READY, 6)], ids=["fails", "hangs"])
def test_returned_pod_that_does_not_start_is_no_longer_lost(world_of, status, minutes):
    world = world_of()
    leader = world.leader(bounds(1, 4))
    world.lose(FIRST, NODE_SILENT)
    world.play(leader, 2)
    world.lose(FIRST, status)
    world.play(leader, minutes)
    assert world.losses is None


def test_lost_pod_is_not_reported_as_a_new_worker_that_cannot_start(world_of):
    world = world_of()
    world.lose(FIRST, VOLUME_ELSEWHERE)
    world.play(world.leader(bounds(1, 4)), 7)
    assert (world.live, len(world.losses.pods), pod_start.read_detail(world.decisions()[-1].detail)) == (1, 1, None)

"""The limits of a container, read from imitated cgroup files."""

import os

import pytest

from oah.adapters.system.container import CgroupContainer
from oah.adapters.system.disk_quota import DiskQuota
from oah.adapters.system.hidden_task_limit import HiddenTaskLimit, count_startable_threads
from oah.core.policy.fleet.container_limits import Limited, Supply
from tests.support.clock import ManualClock

V1 = {
    "membership": "4:memory:/pod/worker\n8:pids:/pod/worker\n",
    "memory/pod/memory.limit_in_bytes": 1000,
    "memory/pod/memory.usage_in_bytes": 990,
    "memory/pod/memory.kmem.usage_in_bytes": 90,
    "memory/pod/memory.memsw.limit_in_bytes": 1050,
    "memory/pod/memory.stat": "total_inactive_file 200\ntotal_swap 10",
    "memory/pod/worker/memory.limit_in_bytes": 2**63 - 4096,
    "memory/pod/worker/memory.oom_control": "under_oom 0\noom_kill 2",
    "pids/pod/pids.max": 100,
    "pids/pod/pids.current": 60,
    "pids/pod/worker/pids.max": "max",
}
V2 = {
    "membership": "0::/pod/worker\n",
    "pod/memory.max": 1000,
    "pod/memory.high": 800,
    "pod/memory.current": 990,
    "pod/memory.swap.max": 50,
    "pod/memory.swap.current": 10,
    "pod/memory.stat": "inactive_file 200\nslab_reclaimable 90",
    "pod/worker/memory.max": "max",
    "pod/worker/memory.events": "oom 3\noom_kill 2",
    "pod/pids.max": 100,
    "pod/pids.current": 60,
    "pod/worker/pids.max": 500,
    "pod/worker/pids.current": 50,
}


def open_container(root, files, swap=0):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(str(text))
    return CgroupContainer([root / "absent"], groups=root, membership=root / "membership", free_swap=lambda: swap)


@pytest.mark.parametrize("files", [V1, V2], ids=["v1", "v2"])
@pytest.mark.parametrize(("swap", "free"), [(0, 300), (5000, 340)])
def test_an_ancestors_limits_apply_and_caches_and_swap_count_as_free(tmp_path, files, swap, free):
    container = open_container(tmp_path, files, swap)
    assert container.memory() == Supply(Limited.MEMORY, free, 1000)
    assert container.processes() == Supply(Limited.PROCESSES, 40, 100)
    assert container.count_oom_kills() == 2


def test_a_machine_without_cgroups_has_no_limits(tmp_path):
    container = open_container(tmp_path, {})
    assert [container.memory(), container.processes(), container.disk()] == [None] * 3


def test_hidden_limit_is_found_early_and_reached_by_only_one_probe():
    probes = []

    def probe(most):
        probes.append(current + most)
        return min(most, 1024 - current)

    limit = HiddenTaskLimit(probe, monotonic=lambda: 1)
    found = {}
    for current in range(0, 1000, 10):
        found[current] = limit.find(current)
    assert (found[700], found[900], found[990]) == (None, 1024, 1024)
    assert sum(each > 1024 for each in probes) == 1
    assert count_startable_threads(3) == 3


@pytest.mark.parametrize(("limit", "free"), [(8000, 500), (4000, 500), ("max", None)])
def test_node_that_is_smaller_than_the_limit_is_the_limit(tmp_path, limit, free):
    open_container(tmp_path, {"membership": "0::/\n", "memory.max": limit})
    container = CgroupContainer(
        [],
        groups=tmp_path,
        membership=tmp_path / "membership",
        free_swap=lambda: 0,
        machine_memory=lambda: (4000, 900),
    )
    assert container.memory() == (free and Supply(Limited.MEMORY, free, 4000))


MIB, GIB = 2**20, 2**30


def disk(free):
    return Supply(Limited.DISK, free, 100 * GIB)


def test_kubelets_share_of_the_node_is_not_free(tmp_path):
    quota = DiskQuota(95 * GIB, [tmp_path], ManualClock())
    assert not quota.narrow(disk(17 * GIB)).is_short
    assert quota.narrow(disk(15 * GIB + 100 * MIB)).is_exhausted


def test_pods_limit_counts_only_its_own_files_and_each_once(tmp_path):
    clock = ManualClock()
    (tmp_path / "build").mkdir()
    quota = DiskQuota(8 * MIB, [tmp_path, tmp_path / "build", tmp_path / "absent"], clock)
    (tmp_path / "build/a").write_bytes(os.urandom(3 * MIB))
    (tmp_path / "build/link").hardlink_to(tmp_path / "build/a")
    assert not quota.narrow(disk(50 * GIB)).is_short
    clock.seconds += 1
    assert not quota.narrow(disk(40 * GIB)).is_short, "another pod has written"
    (tmp_path / "b").write_bytes(os.urandom(4 * MIB))
    clock.seconds += 1
    assert quota.narrow(disk(40 * GIB - 4 * MIB)).is_exhausted


def test_growth_that_another_pods_deletion_hides_is_found_within_ten_seconds(tmp_path):
    clock = ManualClock()
    quota = DiskQuota(4 * MIB, [tmp_path], clock)
    quota.narrow(disk(50 * GIB))
    (tmp_path / "a").write_bytes(os.urandom(4 * MIB))
    clock.seconds += 9
    assert not quota.narrow(disk(60 * GIB)).is_short
    clock.seconds += 1
    assert quota.narrow(disk(60 * GIB)).is_exhausted

"""Test the measurement of the host's and the cgroup's memory and disk."""

from pathlib import Path

import pytest

from oah.adapters.system.host_stats import HostStatsSampler
from oah.adapters.system.load import usable_cpus

GIB = 1 << 30


def group(directory: Path, *, limit: str, used: int, cached: int, version: int) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    names = ("memory.max", "memory.current") if version == 2 else ("memory.limit_in_bytes", "memory.usage_in_bytes")
    (directory / names[0]).write_text(f"{limit}\n")
    (directory / names[1]).write_text(f"{used}\n")
    word = "inactive_file" if version == 2 else "total_inactive_file"
    (directory / "memory.stat").write_text(f"anon 1\n{word} {cached}\n")


def gauge(tmp_path: Path, line: str) -> HostStatsSampler:
    (tmp_path / "own").write_text(line)
    return HostStatsSampler(tmp_path, groups=tmp_path / "groups", membership=tmp_path / "own")


def test_host_usage_is_in_range(tmp_path: Path) -> None:
    usage = gauge(tmp_path, "").read()
    assert usage.memory is not None and 0 < usage.memory < 1
    assert usage.disk is not None and 0 <= usage.disk <= 1
    assert usage.load is not None and usage.load >= 0


def test_missing_directory_uses_ancestor_filesystem(tmp_path: Path) -> None:
    there = HostStatsSampler(tmp_path).read()
    assert HostStatsSampler(tmp_path / "later" / "data").read().disk == pytest.approx(there.disk, abs=0.01)


@pytest.mark.parametrize(
    ("version", "top", "line"), [(2, "groups", "0::/a/b\n"), (1, "groups/memory", "3:cpu:/\n4:memory:/a/b\n0::/\n")]
)
def test_cgroup_usage_excludes_inactive_file_cache(tmp_path: Path, version: int, top: str, line: str) -> None:
    own = tmp_path / top / "a" / "b"
    group(own, limit=str(4 * GIB), used=int(4.4 * GIB), cached=int(0.4 * GIB), version=version)
    assert gauge(tmp_path, line).read().memory == pytest.approx(1.0, abs=0.01)


@pytest.mark.parametrize(
    ("version", "top", "line", "caches"),
    [
        (2, "groups", "0::/\n", {"active_file": 1600, "slab_reclaimable": 200}),
        (1, "groups/memory", "4:memory:/\n", {"total_active_file": 1800}),
    ],
)
def test_cgroup_usage_excludes_active_caches(tmp_path, version, top, line, caches):
    group(tmp_path / top, limit=str(2 * GIB), used=1950 << 20, cached=0, version=version)
    with (tmp_path / top / "memory.stat").open("a") as stat:
        stat.writelines(f"{name} {mib << 20}\n" for name, mib in caches.items())
    usage = gauge(tmp_path, line).read()
    assert (usage.memory, usage.memory_total) == (150 / 2048, 2 * GIB)


def test_parent_cgroup_limit_applies(tmp_path: Path) -> None:
    group(tmp_path / "groups" / "a" / "b", limit="max", used=GIB, cached=0, version=2)
    group(tmp_path / "groups" / "a", limit=str(GIB), used=GIB * 99 // 100, cached=0, version=2)
    assert gauge(tmp_path, "0::/a/b\n").read().memory == pytest.approx(0.99, abs=0.01)


def test_container_uses_root_cgroup(tmp_path: Path) -> None:
    group(tmp_path / "groups", limit=str(GIB), used=GIB * 98 // 100, cached=0, version=2)
    assert gauge(tmp_path, "0::/elsewhere/on/the/host\n").read().memory == pytest.approx(0.98, abs=0.01)


def test_memory_high_counts_as_limit(tmp_path: Path) -> None:
    own = tmp_path / "groups" / "a"
    group(own, limit=str(GIB), used=GIB * 3 // 4, cached=0, version=2)
    (own / "memory.high").write_text(f"{GIB * 8 // 10}\n")
    assert gauge(tmp_path, "0::/a\n").read().memory == pytest.approx(0.9375, abs=0.001)


def test_unreadable_cgroup_falls_back_to_host_memory(tmp_path: Path) -> None:
    own = tmp_path / "groups" / "a"
    group(own, limit=str(GIB), used=GIB // 2, cached=0, version=2)
    measured = gauge(tmp_path, "0::/a\n")
    (own / "memory.current").write_text("nonsense\n")
    machine = gauge(tmp_path, "").read().memory
    assert measured.read().memory == pytest.approx(machine, abs=0.02)
    (own / "memory.current").write_text(f"{GIB // 2}\n")
    (own / "memory.max").write_text(f"{GIB * 51 // 100}\n")
    assert measured.read().memory == pytest.approx(0.98, abs=0.01)
    assert measured.read().disk is not None


def test_container_memory_ignores_the_node(tmp_path: Path) -> None:
    group(tmp_path / "groups", limit=str(GIB), used=0, cached=0, version=2)
    assert gauge(tmp_path, "0::/\n").read().memory == 0


@pytest.mark.parametrize(
    "files", [{"cpu.max": "100000 100000"}, {"cpu.cfs_quota_us": "50000", "cpu.cfs_period_us": "100000"}]
)
def test_cpu_quota_limits_usable_cpus(tmp_path: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    assert usable_cpus([tmp_path]) == 1

"""Measure memory, CPU and disk usage for the worker's pressure checks.

Under a cgroup memory limit, such as a container's, usage is measured against that limit instead of the machine's
memory. Inactive file pages do not count, because the kernel reclaims them first.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil

from oah.adapters.system.load import AgentLoad, usable_cpus
from oah.core.policy.pressure import Usage

CGROUPS = Path("/sys/fs/cgroup")
MEMBERSHIP = Path("/proc/self/cgroup")
_UNREADABLE = (OSError, ValueError, psutil.Error)
# Limit file, usage file, and the memory.stat entry for reclaimable pages. Above memory.high a cgroup is throttled.
_MEMORY_FILES = (
    ("memory.max", "memory.current", "inactive_file"),
    ("memory.high", "memory.current", "inactive_file"),
    ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_inactive_file"),
)


class HostStatsSampler:
    """Reads current usage. Disk usage is that of `directory`, or of its nearest existing parent."""

    def __init__(
        self,
        directory: Path,
        *,
        groups: Path = CGROUPS,
        membership: Path = MEMBERSHIP,
        load: Callable[[], float] | None = None,
    ) -> None:
        self._directory = directory
        self._memory_cgroups = list(_cgroups(groups, membership, "memory"))
        self._cpus = usable_cpus(_cgroups(groups, membership, "cpu"))
        self._load = load or AgentLoad()

    def read(self) -> Usage:
        """Return the current usage, with None for anything that cannot be measured."""
        memory = memory_free = load = None
        with contextlib.suppress(*_UNREADABLE):
            memory, memory_free = self._memory()
        with contextlib.suppress(*_UNREADABLE):
            load = self._load() / self._cpus
        disk = read_disk_usage(self._directory)
        return Usage(memory=memory, load=load, disk=disk.disk, memory_free=memory_free, disk_free=disk.disk_free)

    def _memory(self) -> tuple[float, int | None]:
        machine = psutil.virtual_memory()
        ratios = [ratio for cgroup in self._memory_cgroups for ratio in _memory_ratios(cgroup, machine.total)]
        if ratios:
            return max(ratios), None
        return 1 - machine.available / machine.total, machine.available


def read_disk_usage(directory: Path) -> Usage:
    """Count the blocks or inodes available to ordinary users, whichever are scarcer."""
    try:
        stats = os.statvfs(next(each for each in (directory, *directory.parents) if each.exists()))
    except OSError:
        return Usage()
    used = stats.f_blocks - stats.f_bfree
    blocks = used / (used + stats.f_bavail) if used + stats.f_bavail else 0.0
    inodes = 1 - stats.f_favail / stats.f_files if stats.f_files else 0.0
    return Usage(disk=inodes) if inodes > blocks else Usage(disk=blocks, disk_free=stats.f_bavail * stats.f_frsize)


def _cgroups(mount: Path, membership: Path, controller: str) -> Iterator[Path]:
    """Yield this process's cgroup and its ancestors. A container may see its own cgroup as the root."""
    try:
        lines = membership.read_text().splitlines()
    except OSError:
        return
    for line in lines:
        _, controllers, path = (*line.split(":", 2), "", "")[:3]
        if controllers and controller not in controllers.split(","):
            continue
        root = mount / controller if controllers else mount
        own = root / path.strip("/")
        yield from (each for each in (own, *own.parents) if each.is_relative_to(root) and each.is_dir())


def _memory_ratios(cgroup: Path, machine_bytes: int) -> Iterator[float]:
    """Yield the usage of each limit below the machine's memory. Limits can change, so they are read each time."""
    for limit_file, usage_file, reclaimable in _MEMORY_FILES:
        with contextlib.suppress(OSError, ValueError):  # the other cgroup version, or "max"
            limit = int((cgroup / limit_file).read_text())
            if 0 < limit < machine_bytes:
                stats = dict(line.split() for line in (cgroup / "memory.stat").read_text().splitlines())
                yield max(int((cgroup / usage_file).read_text()) - int(stats.get(reclaimable, 0)), 0) / limit

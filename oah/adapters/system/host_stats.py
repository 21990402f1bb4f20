"""Measure host memory, CPU load and disk usage, so that a worker under pressure can stop claiming runs.

Memory usage is the highest of the host's and the enclosing cgroups', because host statistics do not reflect a
container's limit. Inactive file pages are excluded, since the kernel reclaims them first.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil

from oah.core.policy.pressure import Usage

log = logging.getLogger(__name__)

CGROUPS = Path("/sys/fs/cgroup")
MEMBERSHIP = Path("/proc/self/cgroup")
UNLIMITED = 1 << 60
"""cgroup v1 limits at or above this value mean unlimited."""


class HostStatsSampler:
    """Sample host usage by reading a few small files.

    Disk usage is measured at `directory`, or at its nearest existing ancestor.
    """

    def __init__(self, directory: Path, *, groups: Path = CGROUPS, membership: Path = MEMBERSHIP) -> None:
        self._directory = directory
        self._groups = list(_cgroup_readers(groups, membership))
        self._cores = os.cpu_count() or 1

    def read(self) -> Usage:
        """Take a sample. Values that cannot be measured are None."""
        return Usage(memory=_try_measure(self._memory), load=_try_measure(self._load), disk=_try_measure(self._disk))

    def _memory(self) -> float:
        memory = psutil.virtual_memory()
        # a cgroup may have been removed
        groups = [share for group in self._groups if (share := _try_measure(group)) is not None]
        return max([1 - memory.available / memory.total, *groups])

    def _load(self) -> float:
        return os.getloadavg()[0] / self._cores

    def _disk(self) -> float:
        """Return the used fraction of the blocks or inodes available to non-root users, whichever is higher."""
        directory = next(each for each in (self._directory, *self._directory.parents) if each.exists())
        stats = os.statvfs(directory)
        used = stats.f_blocks - stats.f_bfree
        blocks = used / (used + stats.f_bavail) if used + stats.f_bavail else 0.0
        inodes = 1 - stats.f_favail / stats.f_files if stats.f_files else 0.0
        return max(blocks, inodes)


def _try_measure(measure: Callable[[], float]) -> float | None:
    try:
        return measure()
    except (OSError, ValueError, psutil.Error) as error:
        log.debug("not measured: %s", error)
        return None


def _cgroup_readers(groups: Path, membership: Path) -> Iterator[Callable[[], float]]:
    """Yield memory usage readers for this process's cgroup and its ancestors.

    In a container, the cgroup path may not exist. The root of the hierarchy is then the process's own cgroup.
    """
    version_2 = (groups, ("memory.max", "memory.high"), "memory.current", "inactive_file")
    version_1 = (groups / "memory", ("memory.limit_in_bytes",), "memory.usage_in_bytes", "total_inactive_file")
    for line in _read_text(membership).splitlines():
        number, controllers, path = (*line.split(":", 2), "", "")[:3]
        if number == "0" and not controllers:
            yield from _hierarchy_readers(*version_2, path)
        elif "memory" in controllers.split(","):
            yield from _hierarchy_readers(*version_1, path)


def _hierarchy_readers(
    top: Path, limits: tuple[str, ...], used: str, free: str, path: str
) -> Iterator[Callable[[], float]]:
    """Yield a reader for each limit in one hierarchy. `memory.high` counts because exceeding it stalls processes."""
    own = top / path.strip("/")
    for directory in (own, *own.parents) if own.is_dir() else (top,):
        if not directory.is_relative_to(top):
            return
        for limit in limits:
            if (directory / limit).exists():
                yield _make_usage_reader(directory / limit, directory / used, directory / "memory.stat", free)


def _make_usage_reader(limit: Path, used: Path, details: Path, free: str) -> Callable[[], float]:
    """Return a function that reads the used fraction of a limit. It rereads the limit, which can change at runtime."""

    def read_usage() -> float:
        limit_text = limit.read_text().strip()
        if not limit_text.isdigit() or not 0 < int(limit_text) < UNLIMITED:
            return 0.0
        stats = dict(line.split() for line in details.read_text().splitlines())
        return max(int(used.read_text()) - int(stats.get(free, 0)), 0) / int(limit_text)

    return read_usage


def _read_text(path: Path) -> str:
    try:
        return path.read_text()
    except OSError:
        return ""

"""Follow a limit that the kubelet enforces by evicting the pod, and that no file system knows of."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection
from pathlib import Path

from oah.core.policy.fleet.container_limits import Limited, Supply
from oah.ports.clock import Clock

_NODE_THRESHOLD = 0.15
"""The share of a node's disk that the kubelet keeps free by default, if images and pods share that disk."""
_MAX_AGE_SECONDS = 10.0
_MIN_AGE_SECONDS = 0.5
_MAX_BUSY_SHARE = 0.1
"""The share of its time that the caller's thread may spend measuring."""


class DiskQuota:
    """The space that the pod's `directories` may still use. Not thread-safe.

    Measuring reads every directory. In between, all growth of the file system counts as the pod's own. That estimate
    only brings the next measurement forward, because other pods write to the same disk.
    """

    def __init__(self, limit: int, directories: Collection[Path], clock: Clock) -> None:
        self._limit = limit
        self._directories = directories
        self._clock = clock
        self._used = 0
        self._free_then = 0
        self._measured_at = -_MAX_AGE_SECONDS
        self._pause = 0.0

    def narrow(self, disk: Supply) -> Supply:
        """Return what is left of the file system's supply under the pod's limit and the node's threshold."""
        node = Supply(Limited.DISK, max(disk.free - int(disk.total * _NODE_THRESHOLD), 0), disk.total)
        if not self._leaving(disk.total - disk.free).is_short:
            return node  # Even all the files on the disk would fit.
        age = self._clock.monotonic() - self._measured_at
        estimate = self._leaving(self._used + self._free_then - disk.free)
        if age >= self._pause and (estimate.is_short or age >= _MAX_AGE_SECONDS):
            self._measure(disk)
        return min(node, self._leaving(self._used), key=lambda each: each.free - each.reserve)

    def _leaving(self, used: int) -> Supply:
        return Supply(Limited.DISK, max(self._limit - used, 0), self._limit)

    def _measure(self, disk: Supply) -> None:
        started_at = self._clock.monotonic()
        self._free_then = disk.free
        self._used = _sum_blocks(self._directories)
        self._measured_at = self._clock.monotonic()
        self._pause = max((self._measured_at - started_at) / _MAX_BUSY_SHARE, _MIN_AGE_SECONDS)


def _sum_blocks(directories: Collection[Path]) -> int:
    """Add up the allocated bytes as the kubelet does: each inode once, and without other file systems."""
    sizes: dict[tuple[int, int], int] = {}
    pending = [(str(each), each.stat().st_dev) for each in directories if each.is_dir()]
    while pending:
        directory, device = pending.pop()
        with contextlib.suppress(OSError), os.scandir(directory) as entries:
            for entry in entries:
                with contextlib.suppress(OSError):  # A build deletes files all the time.
                    status = entry.stat(follow_symlinks=False)
                    if status.st_dev == device:
                        sizes[device, status.st_ino] = status.st_blocks * 512
                        if entry.is_dir(follow_symlinks=False):
                            pending.append((entry.path, device))
    return sum(sizes.values())

"""Track a worker pod's disk usage against its Kubernetes limit on ephemeral storage.

The kubelet enforces that limit by evicting the pod. The file system's free space does not reflect the limit, so the
worker adds up the sizes of its own files.
"""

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
"""The largest fraction of the calling thread's time that may be spent on measuring the directories."""


class DiskQuota:
    """Tracks how much of the pod's `limit`, in bytes, the files in `directories` leave free. Not thread-safe.

    A measurement walks every directory, so its result is cached. Between measurements, the usage is estimated by
    attributing all growth of the file system to this pod. Other pods write to the same disk, so the estimate is never
    reported. It only triggers an earlier measurement when it nears the limit.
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
        """Return the disk space that the pod can still use without being evicted.

        `disk` holds the file system's free and total bytes. The result is the tighter of two amounts: the unused part
        of the pod's limit, and the free space above the node's eviction threshold.
        """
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
    """Add up the bytes allocated below the directories, as the kubelet does.

    Each inode counts once. Other file systems that are mounted below a directory are skipped.
    """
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

"""Spare most submits the sum over a workspace's counter rows.

While any client holds an old snapshot, PostgreSQL keeps every version of those rows, and the sum has to read them all.
"""

from __future__ import annotations

import time
from collections.abc import Callable

REUSE_SECONDS = 1.0
HEADROOM = 50_000
"""A count is reused only if the workspace has room for this many runs, far more than it can receive in that time."""


class RecentQueuedCounts:
    """Thread-safe cache of the queued runs in workspaces that are far below their limit."""

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._monotonic = monotonic
        self._counts: dict[str, tuple[int, float]] = {}

    def get(self, workspace: str) -> int | None:
        """Return a recent count, if there is one."""
        count, expires_at = self._counts.get(workspace, (None, 0))
        return count if self._monotonic() < expires_at else None

    def offer(self, workspace: str, count: int, *, limit: int) -> None:
        """Keep a count that was just read, if it may be reused."""
        if has_headroom(count, limit):
            self._counts[workspace] = (count, self._monotonic() + REUSE_SECONDS)
        else:
            self._counts.pop(workspace, None)


def has_headroom(count: int, limit: int) -> bool:
    """Return whether a recent count proves that the limit has not been reached."""
    return count + HEADROOM <= limit

"""Cache the number of queued runs in a workspace, so that most submits need not sum its counter rows.

That sum can be slow. While any client holds an old snapshot, PostgreSQL keeps every version of those rows, and the sum
has to read them all.
"""

import time
from collections.abc import Callable

REUSE_SECONDS = 1.0
HEADROOM = 50_000
"""A count is cached only if the workspace has room for this many more runs.

That is far more than the workspace can receive before the cached count expires.
"""


class RecentQueuedCounts:
    """Thread-safe cache of the number of queued runs in each workspace that is far below its limit."""

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._monotonic = monotonic
        self._counts: dict[str, tuple[int, float]] = {}

    def get(self, workspace: str) -> int | None:
        """Return the workspace's cached number of queued runs, or None if it is missing or has expired."""
        count, expires_at = self._counts.get(workspace, (None, 0))
        return count if self._monotonic() < expires_at else None

    def offer(self, workspace: str, count: int, *, limit: int) -> None:
        """Cache a workspace's number of queued runs if it is far below `limit`. Otherwise drop the cached number."""
        if has_headroom(count, limit):
            self._counts[workspace] = (count, self._monotonic() + REUSE_SECONDS)
        else:
            self._counts.pop(workspace, None)


def has_headroom(count: int, limit: int) -> bool:
    """Return whether `count` queued runs leave room for at least `HEADROOM` more below `limit`."""
    return count + HEADROOM <= limit

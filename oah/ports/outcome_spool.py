"""Local spool for outcomes that could not be written to SQL, so that they survive a worker restart."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from oah.ports.store.protocol import RunFence, Settlement


class OutcomeSpool(Protocol):
    """Keeps attempts' outcomes on the worker's disk until they can be written to SQL.

    The spool is stored next to the lock file that reserves the worker's name.
    """

    def save(self, settlements: Sequence[Settlement]) -> None:
        """Save outcomes and return once they are on disk. Idempotent. Raises Unavailable if the write fails."""
        ...

    def list_pending(self) -> list[Settlement]:
        """List outcomes not yet delivered to SQL, oldest first."""
        ...

    def mark_delivered(self, fences: Sequence[RunFence]) -> None:
        """Mark outcomes as delivered, whether SQL stored them or rejected them because their attempt was stale."""
        ...

    def worker_ids(self) -> tuple[str, ...]:
        """Return the IDs of earlier worker processes that used this name and directory."""
        ...

    def record_worker_id(self, worker_id: str) -> None:
        """Record this process's worker ID. Call before the first claim."""
        ...

    def close(self) -> None: ...

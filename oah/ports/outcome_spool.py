"""Local spool for outcomes that could not be written to SQL, so that they survive a worker restart."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from oah.ports.store.protocol import RunFence, Settlement


class OutcomeSpool(Protocol):
    """Durable outcome spool, stored next to the worker's name lock."""

    def save(self, settlements: Sequence[Settlement]) -> None:
        """Save outcomes and return once they are on disk. Idempotent. Raises Unavailable if the write fails."""
        ...

    def list_pending(self) -> list[Settlement]:
        """List outcomes not yet delivered to SQL, oldest first."""
        ...

    def mark_delivered(self, fences: Sequence[RunFence]) -> None:
        """Mark outcomes as delivered, whether SQL wrote them or the fence rejected them."""
        ...

    def worker_ids(self) -> tuple[str, ...]:
        """Return the IDs of earlier worker processes that used this name and directory."""
        ...

    def record_worker_id(self, worker_id: str) -> None:
        """Record this process's worker ID. Call before the first claim."""
        ...

    def close(self) -> None: ...

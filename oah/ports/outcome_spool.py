"""Local spool for outcomes that could not be written to SQL, so that they survive a worker restart."""

from collections.abc import Mapping, Sequence
from typing import Protocol

from oah.core.model.providers.usage import Usage
from oah.ports.store.protocol import RunFence, Settlement


class OutcomeSpool(Protocol):
    """Keeps attempts' outcomes and usage on the worker's disk until they can be written to SQL.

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

    def save_usage(self, fence: RunFence, by_model: Mapping[str, Usage]) -> None:
        """Replace an attempt's undelivered usage, which an empty mapping removes. Raises Unavailable."""
        ...

    def read_usage(self) -> Mapping[RunFence, Mapping[str, Usage]]:
        """Return the undelivered usage of each attempt, by model."""
        ...

    def read_history(self) -> Mapping[str, str | None]:
        """Map the ID of each earlier process with this name and directory to its lock's ID, if that is known."""
        ...

    def record_worker_id(self, worker_id: str, lock_id: str) -> None:
        """Record this process's worker ID and the ID of its lock. Call before the first claim."""
        ...

    def close(self) -> None: ...

"""Store interface for cordons that survive worker restarts, keyed by host and worker name."""

from collections.abc import Sequence
from datetime import timedelta
from typing import Protocol

from oah.core.model.fleet.cordon import Cordon
from oah.core.model.fleet.worker import WorkerReport


class CordonStore(Protocol):
    """Persists operator cordons.

    Cordons set by drains, rollouts and the autoscaler end with the worker process and are not stored here.
    """

    def cordon_workers(self, workers: Sequence[WorkerReport], *, duration: timedelta | None, by: str) -> None:
        """Store a cordon and queue a command for each worker in one transaction.

        The cordon replaces any earlier one. It expires after `duration`, or never if that is None.
        """
        ...

    def uncordon_workers(self, workers: Sequence[WorkerReport], gone: Sequence[Cordon] = (), *, by: str) -> None:
        """Remove the workers' cordons and queue a command for each.

        `gone` lists cordons of departed workers to remove.
        """
        ...

    def get_cordon(self, host: str, name: str) -> Cordon | None:
        """Return the worker's cordon, or None if it has none or it has expired."""
        ...

    def list_cordons(self, pool: str | None = None) -> list[Cordon]:
        """List active cordons, ordered by name and host."""
        ...

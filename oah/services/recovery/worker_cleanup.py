"""Remove the Redis keys of departed workers once they own no sessions in SQL."""

from __future__ import annotations

from dataclasses import dataclass

from oah.ports.broker.protocol import Broker
from oah.ports.store.protocol import OwnerStore
from oah.ports.telemetry import Telemetry


@dataclass(frozen=True, slots=True)
class WorkerCleanup:
    """Removes departed workers, keeping any that recovery may still need."""

    store: OwnerStore
    broker: Broker
    telemetry: Telemetry

    def __call__(self) -> int:
        """Return the number of workers removed. Raises `Unavailable`."""
        departed = self.broker.list_expired_workers()
        if not departed:
            return 0
        owning = {row.worker_id for row in self.store.list_owners_by_worker(departed)}
        gone = [worker_id for worker_id in departed if worker_id not in owning]
        for worker_id in gone:
            self.broker.deregister_worker(worker_id)
        self.telemetry.count("oah_reconcile_repairs_total", len(gone), repair="stale_key")
        return len(gone)

"""Log the loss of workers, and remove their Redis keys, once they own no sessions in SQL."""

import logging
from collections.abc import Collection
from dataclasses import dataclass

from oah.core.model.ids import WorkerId
from oah.core.model.runs.run import RecoveryState
from oah.ports.broker.protocol import Broker
from oah.ports.store.dispatch.suspects import SuspectStore
from oah.ports.store.protocol import OwnerStore, RecoveryStore
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class WorkerCleanup:
    """Removes lost workers, keeping any that recovery may still need. A worker that stops in order removes itself."""

    store: OwnerStore
    recovery: RecoveryStore
    suspects: SuspectStore
    broker: Broker
    telemetry: Telemetry

    def __call__(self) -> int:
        """Return the number of workers removed. Raises `Unavailable`."""
        departed = self.broker.list_expired_workers()
        if not departed:
            return 0
        owning = {row.worker_id for row in self.store.list_owners_by_worker(departed)}
        gone = [worker_id for worker_id in departed if worker_id not in owning]
        recovered = self.recovery.count_recoveries(set(gone)) if gone else {}
        if idle := set(gone) - {worker_id for worker_id, _ in recovered}:
            self._record_silences(idle)
        for worker_id in gone:
            self.broker.deregister_worker(worker_id)
            counts = {state.value: recovered.get((worker_id, state.value), 0) for state in RecoveryState}
            log.warning(
                "worker %s was lost with %d run(s)",
                worker_id,
                sum(counts.values()),
                extra={"worker": worker_id, **counts},
            )
        self.telemetry.count("oah_reconcile_repairs_total", len(gone), repair="stale_key")
        return len(gone)

    def _record_silences(self, idle: Collection[WorkerId]) -> None:
        """Keep the evidence of an outage. No run can have crashed an idle worker, but a drain explains its end."""
        unexplained = sorted(set(idle) - self.recovery.filter_draining_workers(idle))
        self.suspects.record_idle_losses(self.broker.measure_silences(unexplained))

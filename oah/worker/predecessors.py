"""Recover the runs of a starting worker's earlier processes, without waiting for their leases to expire."""

import logging
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.ids import WorkerId
from oah.core.policy.recovery.predecessors import MISSED_RENEWALS, find_silence
from oah.errors import LeaseError, Unavailable
from oah.ports.broker.epochs import EpochSource
from oah.ports.broker.protocol import Broker
from oah.ports.store.protocol import OwnerRow, OwnerStore
from oah.services.recovery.recover import RecoverOwners

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class Predecessors:
    """Recovers the sessions of the processes in a worker's history that have ended.

    Attributes:
        lock_id: Identifies the lock that this process holds on its name. It proves the end of each earlier holder.
        period: The interval between a worker's renewals.
    """

    worker_id: WorkerId
    lock_id: str
    owners: OwnerStore
    broker: Broker
    epochs: EpochSource
    recover: RecoverOwners
    lease: timedelta
    period: timedelta

    def recover_runs(self, history: Mapping[str, str | None], stopping: threading.Event) -> None:
        """Recover what the ended processes own. `history` has the lock ID of each process. Raises `Unavailable`.

        A process with another lock ran before a reboot, or on the machine from which this one was copied. Its renewals
        tell the two apart. The leader recovers whatever this leaves.
        """
        ended = [WorkerId(each) for each, lock_id in history.items() if lock_id == self.lock_id]
        self.recover.recover_dead_workers(ended, by=self.worker_id)
        with suppress(Unavailable):  # The reports also expire by themselves.
            self.broker.expire_reports(ended)
        others = [WorkerId(each) for each in history if each not in ended]
        if wait := self._recover_silent(others):
            stopping.wait(wait.total_seconds())
            if not stopping.is_set() and self._recover_silent(others):
                log.warning(
                    "an earlier process of this worker still renews its leases, so this data directory is a copy; "
                    "oah doctor names the cure"
                )

    def _recover_silent(self, workers: Sequence[WorkerId]) -> timedelta:
        """Recover the sessions of the silent workers, and return how long the others need to count as silent."""
        rows = self.owners.list_owners_by_worker(workers) if workers else []
        wait = timedelta(0)
        for worker_id in {row.worker_id for row in rows}:
            own = [row for row in rows if row.worker_id == worker_id]
            left = MISSED_RENEWALS * self.period - self._read_silence(own)
            if left <= timedelta(0):
                self.recover(own, cause="worker_restarted", by=self.worker_id)
            wait = max(wait, min(left, MISSED_RENEWALS * self.period))
        return wait

    def _read_silence(self, rows: Sequence[OwnerRow]) -> timedelta:
        try:
            leases = self.broker.get_leases(self.epochs.current(), [row.session_id for row in rows])
        except LeaseError, Unavailable:  # No worker can renew its leases then, so only the liveness marks count.
            leases = []
        tokens = {row.token for row in rows}
        lives = [each.life for each in leases if each.token in tokens and each.life is not None]
        return find_silence((row.age for row in rows), lives, self.lease)

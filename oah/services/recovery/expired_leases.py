"""Process expired Redis leases once a second."""

from collections.abc import Callable
from dataclasses import dataclass

from oah.core.model.ids import EpochId
from oah.ports.broker.protocol import Broker
from oah.ports.store.protocol import OwnerStore
from oah.services.decision_log import DecisionLog
from oah.services.dispatch.placement import NO_TOKEN, DeadLease, SessionPlacement
from oah.services.recovery.orphans import OwnerChecker, OwnerCheckResult


@dataclass(frozen=True, slots=True)
class ExpiredLeaseSweep:
    """Checks the owners of expired leases.

    A lease without an owner row is released. It comes from a claim that never started or from a lost release.
    """

    store: OwnerStore
    broker: Broker
    places: SessionPlacement
    owner_checker: OwnerChecker
    decisions: DecisionLog
    limit: int = 1_000

    def __call__(self, epoch: EpochId, should_continue: Callable[[], bool]) -> OwnerCheckResult:
        """Process one batch. Stops on `Unavailable` or `EpochMismatch`."""
        expired = self.broker.expire(epoch, limit=self.limit, lease=self.owner_checker.rules.lease)
        if not expired:
            return OwnerCheckResult()
        owners = {row.session_id: row for row in self.store.get_owners([each.session_id for each in expired])}
        unowned = [
            DeadLease(each.session_id, each.token or NO_TOKEN) for each in expired if each.session_id not in owners
        ]
        self.places.release_unowned(epoch, unowned)
        for lease in unowned:
            self.decisions.record("lease", lease.session_id, "freed", "lease expired and SQL records no owner")
        return self.owner_checker(epoch, list(owners.values()), should_continue)

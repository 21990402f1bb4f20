"""Periodically check every owner row with a stale liveness mark, independently of Redis's lease lists."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.ids import EpochId, SessionId
from oah.ports.store.protocol import OwnerStore
from oah.services.recovery.orphans import OwnerChecker, OwnerCheckResult


@dataclass(frozen=True, slots=True)
class StaleOwnerSweep:
    """Finds stale owners whose Redis lease was flushed, lost or taken by another worker."""

    store: OwnerStore
    owner_checker: OwnerChecker
    lease: timedelta
    page: int = 1_000

    def __call__(self, epoch: EpochId, should_continue: Callable[[], bool]) -> OwnerCheckResult:
        """Check all stale owner rows, one page at a time. Raises `Unavailable` or `EpochMismatch`."""
        total = OwnerCheckResult()
        after: SessionId | None = None
        while should_continue():
            rows = self.store.list_owners(stale_for=self.lease, limit=self.page, after=after)
            total += self.owner_checker(epoch, rows, should_continue)
            if len(rows) < self.page:
                break
            after = rows[-1].session_id
        return total

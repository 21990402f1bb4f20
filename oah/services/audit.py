"""Audit: every few seconds, look at all owner rows whose mark is stale, whatever the broker lists."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.ids import EpochId, SessionId
from oah.ports.store import OwnerStore
from oah.services.orphans import OwnerChecker, OwnerCheckResult


@dataclass(frozen=True, slots=True)
class StaleOwnerSweep:
    """Finds owners whose lease is in no list any more (flushed, lost, another's)."""

    store: OwnerStore
    judge: OwnerChecker
    lease: timedelta
    page: int = 1_000

    def __call__(self, epoch: EpochId, going_on: Callable[[], bool]) -> OwnerCheckResult:
        """One pass over all stale rows. Raises Unavailable and EpochMismatch."""
        total = OwnerCheckResult()
        after: SessionId | None = None
        while going_on():
            rows = self.store.list_owners(stale_for=self.lease, limit=self.page, after=after)
            result = self.judge(epoch, rows)
            total = OwnerCheckResult(total.restored + result.restored, total.recovered + result.recovered)
            if len(rows) < self.page:
                break
            after = rows[-1].session_id
        return total

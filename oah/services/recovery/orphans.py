"""Check session owners against their Redis leases and SQL liveness marks.

A fresh mark restores a missing lease. If neither store confirms the owner, the session is recovered. The read order is
SQL (by the caller), Redis, then the clocks. If either store is unavailable, the error propagates and nothing is
decided.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta
from itertools import batched

from oah.core.model.dispatch.epoch import EpochState
from oah.core.model.ids import ClaimToken, EpochId, SessionId
from oah.core.policy.recovery import orphan
from oah.core.policy.recovery.orphan import Orphan, Restore
from oah.ports.broker.protocol import Broker, LeaseView
from oah.ports.store.protocol import OwnerRow
from oah.services.decision_log import DecisionLog
from oah.services.dispatch.placement import SessionPlacement
from oah.services.recovery.clock_monitor import ClockMonitor
from oah.services.recovery.recover import RecoverOwners, RecoveryResult

BATCH_SIZE = 200
"""The most sessions that one transaction recovers. Each batch reads its leases and the clocks again."""


@dataclass(frozen=True, slots=True)
class OwnerCheckResult:
    """The leases restored and owners recovered by one check."""

    restored: int = 0
    recovered: tuple[RecoveryResult, ...] = ()

    def __add__(self, other: OwnerCheckResult) -> OwnerCheckResult:
        return OwnerCheckResult(self.restored + other.restored, self.recovered + other.recovered)


@dataclass(frozen=True, slots=True)
class OwnerChecker:
    """Applies `oah/core/policy/recovery/orphan.py` to owner rows, then restores leases or recovers runs."""

    broker: Broker
    places: SessionPlacement
    recover: RecoverOwners
    clocks: ClockMonitor
    rules: orphan.OrphanRules
    decisions: DecisionLog
    holder: str

    def __call__(
        self, epoch: EpochId, rows: Sequence[OwnerRow], should_continue: Callable[[], bool]
    ) -> OwnerCheckResult:
        """Check the rows in batches. May raise `Unavailable` or `EpochMismatch` before or between commits."""
        total = OwnerCheckResult()
        for batch in batched(rows, BATCH_SIZE):
            if not should_continue():
                break
            total += self._check(epoch, batch)
        return total

    def _check(self, epoch: EpochId, rows: Sequence[OwnerRow]) -> OwnerCheckResult:
        open_for = self._open_for(epoch)
        leases = self.broker.get_leases(epoch, [row.session_id for row in rows])
        is_suspended = self.clocks.check()
        ttls: dict[SessionId, timedelta] = {}
        replaced_tokens: dict[SessionId, ClaimToken] = {}
        fresh: list[OwnerRow] = []
        orphans: list[OwnerRow] = []
        for row, lease in zip(rows, leases, strict=True):
            decision = orphan.evaluate_owner(self._view(row, lease, open_for, is_suspended=is_suspended), self.rules)
            match decision:
                case Orphan():
                    orphans.append(row)
                case Restore(life=life):
                    fresh.append(row)
                    ttls[row.session_id] = life
                    if lease.token is not None and lease.token != row.token and _is_expired(lease):
                        replaced_tokens[row.session_id] = lease.token
                case _:
                    pass
        done = self.places.restore(epoch, fresh, ttls, replaced_tokens)
        for row, restored in zip(fresh, done, strict=True):
            if restored:
                self.decisions.record(
                    "lease",
                    row.session_id,
                    "restored",
                    "the lease was recently renewed in SQL",
                    run_id=row.run_id,
                    worker_id=row.worker_id,
                )
        recovered = self.recover(orphans, cause="worker_lost", by=self.holder)
        return OwnerCheckResult(sum(done), tuple(recovered))

    def _open_for(self, epoch: EpochId) -> timedelta | None:
        view = self.broker.read_epoch()
        return view.open_for if view.id == epoch and view.state is EpochState.OPEN else None

    @staticmethod
    def _view(row: OwnerRow, lease: LeaseView, open_for: timedelta | None, *, is_suspended: bool) -> orphan.OrphanView:
        return orphan.OrphanView(
            mark_age=row.age,
            place=lease.place,
            same_token=lease.token == row.token,
            life=lease.life,
            open_for=open_for,
            is_suspended=is_suspended,
        )


def _is_expired(lease: LeaseView) -> bool:
    """Return whether a lease has expired. An unexpired foreign lease is an in-flight claim and must be kept."""
    return lease.life is not None and lease.life <= timedelta(0)

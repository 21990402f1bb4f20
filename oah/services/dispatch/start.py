"""Start the next run of each claimed session in SQL, and correct Redis for sessions that cannot start.

The correction depends on why SQL refused the start:

- The session already has an owner: that owner gets its lease back.
- The session is held, also by a circuit breaker: Redis holds it too.
- Dispatch is paused: the pause is copied to Redis, and the session is released.
- The run is a suspect that this worker cannot take: the session moves to the suspect class.
- The session's home is on another host: the session moves to that host's lane.
- No run is eligible: the session becomes idle, unless a run was enqueued meanwhile.

If Redis is unavailable, the worker's next lease renewal releases these sessions.

Starting takes two statements: one locks the sessions in ID order, and the next picks the runs. A single statement would
use a snapshot from before the lock, and could start a cancelled run.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.ids import ClaimToken, SessionId, WorkerId
from oah.core.model.runs.run import ReadyClass
from oah.core.model.sessions.session import HoldReason
from oah.errors import LeaseError, Unavailable
from oah.ports.broker.epochs import EpochSource
from oah.ports.broker.protocol import (
    Broker,
    ClaimedSession,
    FreeRequest,
    ReleaseRequest,
    RestoreRequest,
    TargetPlacement,
)
from oah.ports.store.dispatch.pauses import SessionPaused
from oah.ports.store.protocol import (
    AlreadyActive,
    DispatchStore,
    NothingEligible,
    SessionHeld,
    SessionOnOtherHost,
    SessionSuspect,
    StartClaim,
    StartedRun,
    StartReply,
)
from oah.ports.telemetry import Telemetry
from oah.services.dispatch import caps
from oah.services.dispatch.host_affinity import HostAffinity
from oah.services.dispatch.placement import SessionPlacement

_RESULT_LABELS: dict[type, str] = {
    StartedRun: "started",
    AlreadyActive: "active",
    SessionHeld: "held",
    SessionPaused: "paused",
    SessionSuspect: "suspect",
    SessionOnOtherHost: "elsewhere",
    NothingEligible: "none",
}


def _undo_claim(claim: ClaimedSession) -> FreeRequest | ReleaseRequest:
    """Build the request that returns a claim. A parked session stays parked and becomes claimable again."""
    if claim.parked:
        return FreeRequest(claim.session_id, claim.token, TargetPlacement.PARKED, claim.ready_class)
    return ReleaseRequest(claim.session_id, claim.token, claim.ready_class)


def _choose_placement(
    claim: ClaimedSession, reply: StartReply, *, in_doubt: bool
) -> FreeRequest | ReleaseRequest | None:
    """Choose the Redis update for a start result. Return None if the run started or needs separate handling."""
    session_id, token = claim.session_id, claim.token
    match reply:
        case SessionHeld(reasons=reasons, until_in=until_in):
            target = TargetPlacement.PARKED if claim.parked else TargetPlacement.HELD  # keep the warm agent
            return FreeRequest(session_id, token, target, None, until_in, reasons)
        case SessionPaused():
            return _undo_claim(claim)
        case SessionSuspect():
            return ReleaseRequest(session_id, token, ReadyClass.SUSPECT)
        case NothingEligible():
            if in_doubt:  # the start did not commit, so the run is still queued
                return _undo_claim(claim)
            return FreeRequest(
                session_id, token, TargetPlacement.PARKED if claim.parked else TargetPlacement.IDLE
            )  # keep the warm agent
        case StartedRun() | AlreadyActive() | SessionOnOtherHost():
            return None


@dataclass(frozen=True, slots=True)
class StartRuns:
    """Starts batches: `commit` writes to SQL, then `place` updates Redis for the sessions that did not start."""

    store: DispatchStore
    broker: Broker
    epochs: EpochSource
    telemetry: Telemetry
    lease: timedelta
    bound: HostAffinity

    def commit(self, worker_id: WorkerId, claims: Sequence[StartClaim]) -> list[StartReply]:
        """Start runs in one transaction.

        On `InDoubt`, call `resolve_outcome`. On `Unavailable`, release the claims.
        """
        replies = self.store.attempts.start(worker_id, self.epochs.current(), claims)
        self._record_metrics(replies)
        return replies

    def resolve_outcome(self, worker_id: WorkerId, claims: Sequence[StartClaim]) -> list[StartReply]:
        """Find out whether a start that raised `InDoubt` was committed, by reading its rows under lock.

        On `Unavailable`, retry without releasing the claims.
        """
        self.telemetry.count("oah_starts_total", len(claims), answer="in_doubt")
        return self.store.attempts.resolve_in_doubt_start(worker_id, claims)

    def place(
        self, claimed: Sequence[ClaimedSession], replies: Sequence[StartReply], *, in_doubt: bool = False
    ) -> bool:
        """Update Redis for sessions that did not start. Return False if the update failed."""
        moves = [_choose_placement(c, r, in_doubt=in_doubt) for c, r in zip(claimed, replies, strict=True)]
        frees = [move for move in moves if isinstance(move, FreeRequest)]
        releases = [move for move in moves if isinstance(move, ReleaseRequest)]
        active = [
            (c.session_id, c.token) for c, r in zip(claimed, replies, strict=True) if isinstance(r, AlreadyActive)
        ]
        try:
            self._restore(active)
            epoch = self.epochs.current()
            if any(isinstance(reply, SessionPaused) for reply in replies):  # avoid claiming it again
                caps.sync_limits(self.store.pauses, self.store.access, self.broker, epoch)
            self.bound.route_to_hosts(
                epoch, [(c, r) for c, r in zip(claimed, replies, strict=True) if isinstance(r, SessionOnOtherHost)]
            )
            if frees:
                self.broker.free(epoch, frees)
            if releases:
                self.broker.release(epoch, releases)
            # A circuit breaker may have closed between the commit and the Redis update.
            timed = [free.session_id for free in frees if HoldReason.BACKOFF in free.reasons and free.until_in]
            SessionPlacement(self.store, self.broker).follow_holds(epoch, timed)
        except Unavailable, LeaseError:
            self.telemetry.count("oah_redis_errors_total", kind="other")
            return False
        return True

    def release_claims(self, claimed: Sequence[ClaimedSession]) -> bool:
        """Release claims that will not start because of a late reply, a drain or a SQL outage.

        Parked sessions stay parked and claimable. Returns False if the Redis update failed.
        """
        releases = [ReleaseRequest(c.session_id, c.token, c.ready_class) for c in claimed if not c.parked]
        parked = [
            FreeRequest(c.session_id, c.token, TargetPlacement.PARKED, c.ready_class) for c in claimed if c.parked
        ]
        try:
            epoch = self.epochs.current()
            if releases:
                self.broker.release(epoch, releases)
            if parked:
                self.broker.free(epoch, parked)
        except Unavailable, LeaseError:
            self.telemetry.count("oah_redis_errors_total", kind="other")
            return False
        return True

    def _restore(self, claims: Sequence[tuple[SessionId, ClaimToken]]) -> None:
        if not claims:
            return
        replaces = dict(claims)
        owners = {row.session_id: row for row in self.store.owners.get_owners(list(replaces))}
        restores = [
            RestoreRequest(
                session_id=row.session_id,
                worker_id=row.worker_id,
                token=row.token,
                parked=row.parked,
                lane=row.lane,
                workspace_id=row.workspace_id,
                ready_class=row.ready_class or ReadyClass.INTERACTIVE,
                life=max(self.lease - row.age, timedelta(0)),
                replaces=replaces[row.session_id],
            )
            for row in owners.values()
        ]
        epoch = self.epochs.current()
        if restores:
            self.broker.restore(epoch, restores)
        # The owner settled after the start was refused. Release the session, since it may have queued runs.
        gone = [ReleaseRequest(s, t, ReadyClass.INTERACTIVE) for s, t in claims if s not in owners]
        if gone:
            self.broker.release(epoch, gone)

    def _record_metrics(self, replies: Sequence[StartReply]) -> None:
        kinds = list(map(type, replies))
        for kind in set(kinds):
            self.telemetry.count("oah_starts_total", kinds.count(kind), answer=_RESULT_LABELS[kind])

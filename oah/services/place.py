"""Places: tell the broker where sessions belong, as SQL says. Shared by promotion, rehydrate, reconcile and recovery.

Everything here is repeatable, and each write that rests on a look into SQL is followed by a second look where the
first may have become stale meanwhile.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import timedelta

from oah.core.model.ids import ClaimToken, EpochId, RunId, SessionId
from oah.core.model.lane import Lane
from oah.core.model.run import ReadyClass
from oah.core.model.session import Placement
from oah.core.model.workspace import DEFAULT_WORKSPACE
from oah.ports.broker import (
    Broker,
    EnqueueRequest,
    EnsureRequest,
    HoldRequest,
    PlacementResult,
    RecoverRequest,
    RestoreRequest,
    TargetPlacement,
)
from oah.ports.store import OwnerRow, QueuedSession, Store

_NO_LANE = Lane("none", "none")
"""A session that becomes idle needs no lane; one that turns out to have been called keeps its own."""

MARK_BATCH_SIZE = 100
"""Measured: the time of one statement that marks runs grows with the square of their number."""

NO_TOKEN = ClaimToken("")
"""Of a deadline that no session confirms."""


@dataclass(frozen=True, slots=True)
class DeadLease:
    """A lease of which SQL says that nobody owns it."""

    session_id: SessionId
    token: ClaimToken


@dataclass(frozen=True, slots=True)
class SessionPlacement:
    """Raises Unavailable and EpochMismatch from everything; nothing is half done that a repetition would not finish."""

    store: Store
    broker: Broker

    def put(
        self, epoch: EpochId, sessions: Sequence[QueuedSession], scores: Mapping[SessionId, float] | None = None
    ) -> None:
        """Held sessions are held, those with an eligible run ensured, and parked owners told to look."""
        holds = [HoldRequest(s.session_id, s.holds, s.until_in) for s in sessions if s.holds]
        if holds:
            self.broker.hold(epoch, holds)
        ensures = [
            EnsureRequest(
                s.session_id,
                s.lane,
                s.workspace_id,
                s.ready_class,
                (scores or {}).get(s.session_id),
                priority=s.priority,
            )
            for s in sessions
            if s.ready_class is not None and not s.holds
        ]
        if ensures:
            self.notify_owners(self.broker.ensure(epoch, ensures))

    def put_and_mark_enqueued(
        self, epoch: EpochId, sessions: Sequence[QueuedSession], scores: Mapping[SessionId, float] | None = None
    ) -> None:
        """``put``, and their first eligible runs count as heard: the relay need not repeat them."""
        self.put(epoch, sessions, scores)
        self.mark_enqueued(
            epoch, [each.first_run_id for each in sessions if each.first_run_id is not None and not each.holds]
        )

    def mark_enqueued(self, epoch: EpochId, runs: Sequence[RunId]) -> None:
        """Mark them, a statement per ``HEARD_AT_ONCE``."""
        for begin in range(0, len(runs), MARK_BATCH_SIZE):
            self.store.submissions.mark_enqueued(runs[begin : begin + MARK_BATCH_SIZE], epoch)

    def enqueue(self, epoch: EpochId, entries: Sequence[EnqueueRequest]) -> None:
        """``enqueue``, and the owners of parked sessions told. Raises Backpressure too."""
        if entries:
            self.notify_owners(self.broker.enqueue(epoch, entries))

    def notify_owners(self, placed: Iterable[PlacementResult]) -> None:
        """Owners of parked sessions that were called look into SQL."""
        owners = {each.owner for each in placed if each.owner is not None}
        if owners:
            self.broker.notify_workers(owners)

    def restore(
        self,
        epoch: EpochId,
        rows: Sequence[OwnerRow],
        lives: Mapping[SessionId, timedelta],
        over: Mapping[SessionId, ClaimToken] | None = None,
    ) -> list[bool]:
        """Lease sessions again for the owners that SQL named. A row that went while we wrote is taken back."""
        if not rows:
            return []
        done = self.broker.restore(
            epoch,
            [
                RestoreRequest(
                    session_id=row.session_id,
                    worker_id=row.worker_id,
                    token=row.token,
                    parked=row.parked,
                    lane=row.lane,
                    workspace_id=row.workspace_id,
                    ready_class=row.ready_class or ReadyClass.INTERACTIVE,
                    life=lives[row.session_id],
                    over=(over or {}).get(row.session_id),
                )
                for row in rows
            ],
        )
        current_tokens = {
            row.session_id: row.token for row in self.store.owners.get_owners([row.session_id for row in rows])
        }
        gone = [DeadLease(row.session_id, row.token) for row in rows if current_tokens.get(row.session_id) != row.token]
        self.release_unowned(epoch, gone)
        return done

    def release_unowned(self, epoch: EpochId, leases: Sequence[DeadLease]) -> int:
        """End leases that nobody owns: ready at the old score, held or idle, as SQL says. How many it found."""
        if not leases:
            return 0
        tokens = {lease.session_id: lease.token for lease in leases}
        queued = {s.session_id: s for s in self.store.queues.get_queued_sessions(list(tokens), epoch)}
        freed = self.broker.recover(
            epoch, [_build_recovery(session_id, token, queued.get(session_id)) for session_id, token in tokens.items()]
        )
        # A run may have been accepted after our look, and heard of before the lease ended.
        idle = [each for each, result in zip(tokens, freed, strict=True) if result.place is Placement.IDLE]
        if idle:
            self.put(epoch, self.store.queues.get_queued_sessions(idle, epoch))
        return sum(each.place is not None for each in freed)


def force_ready_if_unheld(session: QueuedSession) -> QueuedSession:
    """A session whose hold ended with nothing eligible is ready all the same: the claim finds nothing and frees it.

    In the broker it would stay held otherwise, and nothing that is heard of later would change that.
    """
    if session.holds or session.ready_class is not None:
        return session
    return replace(session, ready_class=ReadyClass.BACKGROUND)


def _build_recovery(session_id: SessionId, token: ClaimToken, queued: QueuedSession | None) -> RecoverRequest:
    if queued is None:
        return RecoverRequest(session_id, token, TargetPlacement.IDLE, _NO_LANE, DEFAULT_WORKSPACE)
    lane, workspace_id = queued.lane, queued.workspace_id
    if queued.holds:
        return RecoverRequest(
            session_id, token, TargetPlacement.HELD, lane, workspace_id, until_in=queued.until_in, reasons=queued.holds
        )
    if queued.ready_class is None:
        return RecoverRequest(session_id, token, TargetPlacement.IDLE, lane, workspace_id)
    return RecoverRequest(
        session_id, token, TargetPlacement.READY, lane, workspace_id, queued.ready_class, priority=queued.priority
    )

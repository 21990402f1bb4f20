"""Ensure that every session with queued runs is correctly placed in Redis within one full scan.

Each pass covers a sixth of these sessions, in ID order. A misplaced session is repaired only if the same run is still
misplaced two seconds later, which excludes races. Sessions not yet enqueued in this epoch are placed first, without
pacing, and do not count as repairs.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.ids import EpochId, RunId, SessionId
from oah.core.policy.dispatch import placement
from oah.core.policy.dispatch.placement import InPlace, PutHeld, PutLeased, PutReady
from oah.ports.broker.protocol import Broker, EnqueueRequest, LeaseView
from oah.ports.clock import Clock
from oah.ports.store.protocol import QueuedSession, QueueStore, StatsStore
from oah.ports.telemetry import Telemetry
from oah.services.decision_log import DecisionLog
from oah.services.dispatch.placement import SessionPlacement

_REPAIR_LABELS: dict[type[placement.Decision], str] = {PutReady: "ready", PutHeld: "held", PutLeased: "restored"}


@dataclass(frozen=True, slots=True)
class SuspectedMisplacement:
    """A session that appeared misplaced and awaits a recheck."""

    run_id: RunId | None
    decision: type[placement.Decision]
    since: float


class Reconciler:
    """Repairs session placement. Call `scan` every few seconds and `recheck` every two.

    Not thread-safe. Methods raise `Unavailable` or `EpochMismatch`.
    """

    def __init__(
        self,
        queue_store: QueueStore,
        stats_store: StatsStore,
        broker: Broker,
        places: SessionPlacement,
        clock: Clock,
        telemetry: Telemetry,
        decisions: DecisionLog,
        rules: placement.PlacementRules,
        *,
        recheck_after: timedelta = timedelta(seconds=2),
        page: int = 1_000,
        parts: int = 6,
    ) -> None:
        self._queue_store, self._stats_store = queue_store, stats_store
        self._broker = broker
        self._placement = places
        self._clock = clock
        self._telemetry = telemetry
        self._decisions = decisions
        self._rules = rules
        self._recheck_delay = recheck_after.total_seconds()
        self._page = page
        self._parts = parts
        self._share = page
        self._after: SessionId | None = None
        self._deferred_after: RunId | None = None
        self._suspected: dict[SessionId, SuspectedMisplacement] = {}

    def scan(self, epoch: EpochId, should_continue: Callable[[], bool]) -> int:
        """Check the next batch of queued sessions in SQL against Redis, and return how many were checked."""
        placed = self._place_pending(epoch, should_continue)
        if self._after is None:
            self._share = max(self._page, -(-self._stats_store.count_queued_runs() // self._parts))
        seen = 0
        while seen < self._share and should_continue():
            sessions = self._queue_store.list_queued_sessions(epoch, after=self._after, limit=self._page)
            self._check_page(epoch, sessions)
            seen += len(sessions)
            self._after = sessions[-1].session_id if len(sessions) == self._page else None
            if self._after is None:
                break
        self._enqueue_deferred(epoch)
        return placed + seen

    def recheck(self, epoch: EpochId) -> int:
        """Repair sessions that are still misplaced after the recheck delay, and return the count."""
        now = self._clock.monotonic()
        due = {s: suspicion for s, suspicion in self._suspected.items() if now - suspicion.since >= self._recheck_delay}
        if not due:
            return 0
        sessions = self._queue_store.get_queued_sessions(list(due), epoch)
        misplaced = self._find_misplaced(epoch, sessions)
        confirmed = [
            (session, decision)
            for session, decision in misplaced
            if due[session.session_id].run_id == session.first_run_id
        ]
        self._repair(epoch, confirmed)
        for session_id in due:
            del self._suspected[session_id]
        repaired = {session.session_id for session, _ in confirmed}
        self._schedule_recheck([(s, d) for s, d in misplaced if s.session_id not in repaired])
        return len(confirmed)

    def _place_pending(self, epoch: EpochId, should_continue: Callable[[], bool]) -> int:
        count = 0
        after: SessionId | None = None
        while should_continue():
            sessions = self._queue_store.list_queued_sessions(
                epoch, after=after, limit=self._page, wrong_epoch_only=True
            )
            self._placement.put_and_mark_enqueued(epoch, [each for each in sessions if each.owner is None])
            count += len(sessions)
            if len(sessions) < self._page:
                break
            after = sessions[-1].session_id
        return count

    def _check_page(self, epoch: EpochId, sessions: Sequence[QueuedSession]) -> None:
        misplaced = self._find_misplaced(epoch, sessions)
        self._schedule_recheck(misplaced)
        suspected = {session.session_id for session, _ in misplaced}
        # Place the other sessions again. This flags pending work on leases, notifies the owners of parked sessions and
        # refreshes hold expiries. Sessions with a stale owner are left to recovery.
        lease = self._rules.lease
        self._placement.put(
            epoch,
            [
                each
                for each in sessions
                if each.session_id not in suspected and (each.owner is None or each.owner.age < lease)
            ],
        )

    def _schedule_recheck(self, misplaced: Sequence[tuple[QueuedSession, placement.Decision]]) -> None:
        now = self._clock.monotonic()
        for session, decision in misplaced:
            self._suspected.setdefault(
                session.session_id, SuspectedMisplacement(session.first_run_id, type(decision), now)
            )

    def _find_misplaced(
        self, epoch: EpochId, sessions: Sequence[QueuedSession]
    ) -> list[tuple[QueuedSession, placement.Decision]]:
        if not sessions:
            return []
        leases = self._broker.get_leases(epoch, [each.session_id for each in sessions])
        evaluated = [
            (session, placement.evaluate_placement(_view(session, lease), self._rules))
            for session, lease in zip(sessions, leases, strict=True)
        ]
        return [(session, decision) for session, decision in evaluated if not isinstance(decision, InPlace)]

    def _repair(self, epoch: EpochId, misplaced: Sequence[tuple[QueuedSession, placement.Decision]]) -> None:
        ttls = {s.session_id: d.life for s, d in misplaced if isinstance(d, PutLeased)}
        rows = [s.owner for s, d in misplaced if isinstance(d, PutLeased) and s.owner is not None]
        self._placement.restore(epoch, rows, ttls)
        self._placement.put(epoch, [s for s, d in misplaced if not isinstance(d, PutLeased)])
        for session, decision in misplaced:
            repair = _REPAIR_LABELS[type(decision)]
            self._telemetry.count("oah_reconcile_repairs_total", repair=repair)
            self._decisions.record(
                "repair",
                session.session_id,
                repair,
                "Redis differed from SQL in two consecutive checks",
                run_id=session.first_run_id,
            )

    def _enqueue_deferred(self, epoch: EpochId) -> None:
        """Re-enqueue delayed runs. Existing entries keep their due time, and lost ones are restored."""
        runs = self._queue_store.list_deferred_runs(after=self._deferred_after, limit=self._share)
        self._deferred_after = runs[-1].run_id if len(runs) == self._share else None
        self._placement.enqueue(
            epoch,
            [
                EnqueueRequest(r.session_id, r.run_id, r.lane, r.workspace_id, r.ready_class, due_in=r.due_in)
                for r in runs
            ],
        )


def _view(session: QueuedSession, lease: LeaseView) -> placement.PlacementView:
    return placement.PlacementView(
        eligible=session.ready_class,
        holds=session.holds,
        mark_age=session.owner.age if session.owner is not None else None,
        place=lease.place,
    )

"""Turn a batch of claimed sessions into slot assignments, and release those that cannot start.

If the start transaction's result is uncertain, nothing is released until it has been read back.
"""

import logging
import threading
from collections.abc import Callable, Sequence
from dataclasses import KW_ONLY, dataclass

from oah.core.model.ids import SessionId, WorkerId
from oah.core.model.runs.run import ReadyClass
from oah.core.policy.recovery.suspects import is_suspect
from oah.errors import EpochMismatch, InDoubt, Unavailable
from oah.ports.broker.epochs import EpochSource
from oah.ports.broker.protocol import Broker, ClaimedSession, FreeRequest, TargetPlacement
from oah.ports.clock import Clock
from oah.ports.store.protocol import RunFence, StartClaim, StartedRun, StartReply
from oah.ports.store.runs.questions import ResumedAnswer
from oah.ports.store.store import Store
from oah.ports.telemetry import Telemetry
from oah.runtime.loop import STORE_BACKOFF
from oah.services.dispatch.host_affinity import HostAffinity
from oah.services.dispatch.start import StartRuns
from oah.worker.capacity.slots import Slots
from oah.worker.dispatch.wait_stats import WaitStats
from oah.worker.rules import WorkerRules
from oah.worker.sole_session import SoleSession
from oah.worker.state.assignments import Assignment, LeaseLost
from oah.worker.state.lease_table import LeaseTable
from oah.worker.state.waiting_runs import WaitingRuns

log = logging.getLogger(__name__)

type StartedCallback = Callable[[Sequence[tuple[SessionId, int]]], None]


@dataclass(frozen=True, slots=True)
class RunResumer:
    """Resumes waiting runs from the claimer's thread."""

    table: LeaseTable
    slots: Slots
    waiting: WaitingRuns
    _: KW_ONLY
    store: Store
    telemetry: Telemetry
    worker_id: WorkerId

    def __call__(self, claimed: Sequence[ClaimedSession], started: StartedCallback) -> tuple[list[FreeRequest], bool]:
        """Resume claimed runs. Return the sessions to park again and whether SQL responded.

        After a SQL failure, the sessions stay claimable so that the resume is retried. `started` receives the resume
        events.
        """
        fences = [self.table.get_resuming_fence(claim.session_id, claim.token) for claim in claimed]
        # Another thread may have ended a run since it was claimed. That thread also frees the session.
        claimed = [claim for claim, fence in zip(claimed, fences, strict=True) if fence is not None]
        waits = [(fence, self.waiting.get_step_number(fence.session_id)) for fence in fences if fence is not None]
        try:
            replies = self.store.questions.resume_answered(self.worker_id, waits)
        except (InDoubt, Unavailable) as error:
            log.warning("cannot resume answered runs; will retry: %s", error)
            return [
                FreeRequest(each.session_id, each.token, TargetPlacement.PARKED, ReadyClass.RESUME) for each in claimed
            ], False
        return [
            FreeRequest(claim.session_id, claim.token, TargetPlacement.PARKED)
            for claim, (fence, _), reply in zip(claimed, waits, replies, strict=True)
            if reply is None or not self._resume_assignment(claim, fence, reply, started)
        ], True

    def _resume_assignment(
        self, claim: ClaimedSession, fence: RunFence, resumed: ResumedAnswer, started: StartedCallback
    ) -> bool:
        """Give a resumed run a slot, unless it is being ended. Always returns True."""
        assignment, suspended = self.waiting.take(claim.session_id) or (None, None)
        if assignment is None or assignment.fence != fence:
            return True  # another thread is ending the run
        run = assignment.started.run
        if self.table.set_running(fence, suspect=is_suspect(run.recovery_attempts, run.recovery)) is None:
            assignment.stop(LeaseLost())
        if suspended is None:  # the turn is still running and only needs its slot back
            self.slots.reclaim(assignment)
        else:
            suspended.answer = resumed.answer or None  # empty if answered at the terminal
            suspended.refusal_reason = resumed.reason
            self.telemetry.count("oah_questions_total", kind=suspended.question.kind.value, outcome="answered")
            self.slots.assign(assignment)
        if resumed.event_number:
            started([(claim.session_id, resumed.event_number)])
        return True


class RunStarter:
    """Starts runs from the claimer's thread, until `stopped` returns true."""

    def __init__(
        self,
        table: LeaseTable,
        slots: Slots,
        waiting: WaitingRuns,
        *,
        broker: Broker,
        clock: Clock,
        epochs: EpochSource,
        place: str | None,
        rules: WorkerRules,
        sole_session: SoleSession | None,
        store: Store,
        telemetry: Telemetry,
        worker_id: WorkerId,
        stopped: Callable[[], bool],
        report_progress: Callable[[], None],
        on_started: Callable[[Sequence[tuple[SessionId, int]]], None],
    ) -> None:
        self._broker = broker
        self._clock = clock
        self._epochs = epochs
        self._place = place
        self._rules = rules
        self._sole_session = sole_session
        self._store = store
        self._telemetry = telemetry
        self._worker_id = worker_id
        self._table = table
        self._slots = slots
        self._stopped = stopped
        bound, lease = (
            HostAffinity(store.conversations, broker, rules.home_wait, rules.affinity),
            rules.lease,
        )
        self._start = StartRuns(store, broker, epochs, telemetry, lease, bound)
        self._resumer = RunResumer(table, slots, waiting, store=store, telemetry=telemetry, worker_id=worker_id)
        self._store_down = False
        self._pending_parks: dict[SessionId, FreeRequest] = {}
        """Parked sessions that were claimed but not started. They cannot be claimed until Redis parks them again."""
        self.waits = WaitStats(clock)
        self.report_progress = report_progress
        """Reports liveness while an uncertain start is being resolved."""
        self.on_started = on_started
        """Called with (session ID, event number) pairs for the started runs."""

    @property
    def has_pending_parks(self) -> bool:
        """Whether any sessions still have to be parked again in Redis."""
        return bool(self._pending_parks)

    def check(self) -> None:
        """Probe SQL if the last start failed. Raises `Unavailable`, which prevents the next claim."""
        if self._store_down:
            self._store.check()
            self._store_down = False

    def flush_parks(self) -> None:
        """Park pending sessions in Redis. Raises `Unavailable` or `LeaseError`.

        Call this before the next claim, so that it cannot park a session that has been claimed again.
        """
        if not self._pending_parks:
            return
        park_requests = list(self._pending_parks.values())
        try:
            self._broker.free(self._epochs.current(), park_requests)
        except EpochMismatch:
            self._epochs.refresh()
            raise
        for free in park_requests:
            self._table.revert_claim(free.session_id, free.token)
        self._pending_parks.clear()

    def __call__(self, claimed: Sequence[ClaimedSession], sent_at: float) -> None:
        """Start or resume the claimed sessions, whose leases are timed from `sent_at` (CLOCK_BOOTTIME).

        If SQL is down, release the claims and raise `Unavailable`.
        """
        rules = self._rules
        begun_at = self._clock.boottime()
        deadline = sent_at + (rules.lease - rules.margin).total_seconds()
        if self._stopped() or begun_at + rules.margin.total_seconds() >= deadline:
            self._telemetry.count("oah_starts_total", len(claimed), answer="late")
            self._release_claims(claimed)
            return
        sole = self._sole_session
        if sole is not None and not all(sole.admits(claim.session_id) for claim in claimed):
            self._release_claims(claimed)
            return
        waiting = [
            claim for claim in claimed if self._table.get_resuming_fence(claim.session_id, claim.token) is not None
        ]
        if waiting:
            self._resume(waiting)
            claimed = [claim for claim in claimed if claim not in waiting]
        if claimed:
            self._start_runs(claimed, begun_at)

    def _resume(self, claimed: Sequence[ClaimedSession]) -> None:
        """Resume the runs whose wait is over, and queue the others to be parked again."""
        park_requests, store_responded = self._resumer(claimed, self.on_started)
        self._pending_parks.update({free.session_id: free for free in park_requests})
        self._store_down = self._store_down or not store_responded

    def _start_runs(self, claimed: Sequence[ClaimedSession], begun_at: float) -> None:
        claims = self._build_claims(claimed)
        in_doubt = False
        try:
            replies = self._start.commit(self._worker_id, claims)
        except InDoubt as error:
            log.warning("cannot tell whether the run start was committed: %s", error)
            in_doubt, replies = True, self._resolve_outcome(claims)
        except Unavailable:
            self._store_down = True
            self._release_claims(claimed)
            raise
        self._assign(claimed, replies, begun_at)
        if all(isinstance(reply, StartedRun) for reply in replies):
            return
        broker_updated = self._start.place(claimed, replies, in_doubt=in_doubt)
        self._drop_claims(
            [c for c, r in zip(claimed, replies, strict=True) if not isinstance(r, StartedRun)],
            broker_updated=broker_updated,
        )

    def _assign(self, claimed: Sequence[ClaimedSession], replies: Sequence[StartReply], begun_at: float) -> None:
        started: list[tuple[ClaimedSession, StartedRun]] = []
        for claim, reply in zip(claimed, replies, strict=True):
            if isinstance(reply, StartedRun):
                started.append((claim, reply))
                entry = self._table.record_start(reply, claim.token, begun_at=begun_at)
                assert entry.fence is not None
                if self._sole_session is not None:
                    self._sole_session.bind(entry.fence)
                self._record_metrics(claim, reply)
                self._slots.assign(Assignment(reply, entry.fence, ReadyClass(reply.run.run_class), begun_at=begun_at))
        if started:
            self.on_started([(claim.session_id, reply.event_number) for claim, reply in started])

    def _build_claims(self, claimed: Sequence[ClaimedSession]) -> list[StartClaim]:
        """Build the start requests.

        If the worker admits a suspect, one request may start one. A session claimed in the suspect class is preferred.
        """
        has_cleared = any(c.ready_class is ReadyClass.RESUME for c in claimed)
        can_take_suspect = self._table.admits_suspect and not has_cleared
        chosen = next((c for c in claimed if c.ready_class is ReadyClass.SUSPECT), claimed[0])
        place = self._place
        return [
            StartClaim(
                c.session_id, c.token, suspect_place=can_take_suspect and c is chosen, place=None if c.parked else place
            )
            for c in claimed
        ]

    def _resolve_outcome(self, claims: Sequence[StartClaim]) -> list[StartReply]:
        pause = threading.Event()
        wait = 0.1
        while True:
            self.report_progress()
            try:
                return self._start.resolve_outcome(self._worker_id, claims)
            except Unavailable as error:
                log.warning("still cannot tell whether the run start was committed: %s", error)
                pause.wait(wait)
                wait = STORE_BACKOFF.next_seconds(wait)

    def _release_claims(self, claimed: Sequence[ClaimedSession]) -> None:
        self._drop_claims(claimed, broker_updated=self._start.release_claims(claimed))

    def _drop_claims(self, claimed: Sequence[ClaimedSession], *, broker_updated: bool) -> None:
        """Update the lease table for claims that did not start.

        If Redis missed the release of a new session, the next renewal or lease expiry frees it.
        """
        for claim in claimed:
            if not claim.parked:
                self._table.drop(claim.session_id, claim.token)
            elif broker_updated:
                self._table.revert_claim(claim.session_id, claim.token)
            else:
                self._pending_parks[claim.session_id] = FreeRequest(
                    claim.session_id, claim.token, TargetPlacement.PARKED, claim.ready_class
                )

    def _record_metrics(self, claim: ClaimedSession, started: StartedRun) -> None:
        run = started.run
        self._telemetry.count("oah_runs_started_total", class_=str(claim.ready_class), reason=str(started.reason))
        if run.started_at is not None:
            waited = max((run.started_at - run.queued_at).total_seconds(), 0.0)
            self._telemetry.observe("oah_run_wait_seconds", waited, class_=str(claim.ready_class))
            self.waits.add(str(run.run_class), waited)

"""Confirm leases independently through Redis renewals and SQL liveness marks, the two *witnesses*.

Each has its own thread, bypasses write queues and times out after half a renewal period. Either confirmation extends
the session's deadline, which is sent to the PTY host immediately. Agents are killed if the host stops acknowledging or
the main loop hangs. A hung main loop also stops both confirmations.
"""

import logging
import threading
from collections.abc import Callable
from typing import Protocol

from oah.core.model.ids import ClaimToken, EpochId, SessionId, WorkerId
from oah.errors import EpochMismatch, LeaseError, Unavailable
from oah.ports.broker.epochs import EpochSource
from oah.ports.broker.protocol import Broker, HeldLease, RenewalStatus, RenewReply, RestoreRequest
from oah.ports.clock import Clock
from oah.ports.store.protocol import StopRequest
from oah.ports.store.store import Store
from oah.ports.telemetry import Telemetry
from oah.ports.terminal import AgentHost
from oah.worker.rules import WorkerRules
from oah.worker.state.lease_table import LeaseEntry, LeaseTable

log = logging.getLogger(__name__)

_IDLE_PASSES = 15
"""An idle worker renews only once in this many passes, since it could find only unexpected leases."""


class HealthMonitor:
    """Checks that the main loop and PTY host are healthy enough to keep confirming leases."""

    def __init__(self, *, agent_host: AgentHost, clock: Clock, rules: WorkerRules, telemetry: Telemetry) -> None:
        self._agent_host = agent_host
        self._clock = clock
        self._rules = rules
        self._telemetry = telemetry
        self._lock = threading.Lock()
        self._requested_at: dict[str, float] = {}
        self._overdue_at: dict[str, float] = {}
        """When each witness first found the host's acknowledgement overdue."""
        self._unconfirmed_since: dict[str, float] = {}
        self._progress_at = self._checked_at = clock.boottime()
        self.stopped = False

    def report_progress(self) -> None:
        """Record that the main loop is making progress."""
        self._progress_at = self._clock.boottime()

    def report_confirmed(self, witness: str) -> None:
        """Record that a renewal or mark succeeded, or that there was nothing to confirm."""
        self._unconfirmed_since.pop(witness, None)
        self._telemetry.gauge("oah_witness_age_seconds", 0.0, witness=witness)

    def check(self, witness: str) -> bool:
        """Check health before a renewal or mark. Return False if it must be skipped."""
        now = self._clock.boottime()
        age = now - self._unconfirmed_since.setdefault(witness, now)
        self._telemetry.gauge("oah_witness_age_seconds", age, witness=witness)
        rules, host = self._rules, self._agent_host
        self._discount_suspension(now)
        if now - self._progress_at > rules.lease.total_seconds() / 2:
            if host.live_agent_ids():
                host.abandon("the worker's main loop is stalled")
            return False
        if self._is_host_hung(witness, now):
            host.abandon("the PTY host stopped acknowledging deadlines")
        host.extend({})  # request an acknowledgement for the next pass to check
        return True

    def _is_host_hung(self, witness: str, now: float) -> bool:
        """Return whether the PTY host has stopped responding.

        A response must be one renewal period late, and still be missing half a period after that was noticed.
        The second wait is needed because the whole machine may have been paused during the first.
        """
        host, period = self._agent_host, self._rules.period.total_seconds()
        with self._lock:
            requested_at = self._requested_at.get(witness)
            if requested_at is None or not host.live_agent_ids() or host.responded_at() >= requested_at:
                self._requested_at[witness] = now
                self._overdue_at.pop(witness, None)
                return False
            return now - requested_at >= period and now - self._overdue_at.setdefault(witness, now) >= period / 2

    def _discount_suspension(self, now: float) -> None:
        """Restart the hang timers if the renewal and mark threads have also been stopped, as when the machine slept."""
        with self._lock:
            if now - self._checked_at > 2 * self._rules.period.total_seconds():
                self._progress_at = now
                self._requested_at.clear()
            self._checked_at = now


class LeaseRenewer:
    """Renews the worker's Redis leases and handles those reported as lost."""

    def __init__(
        self,
        table: LeaseTable,
        health: HealthMonitor,
        *,
        agent_host: AgentHost,
        clock: Clock,
        epochs: EpochSource,
        rules: WorkerRules,
        telemetry: Telemetry,
        witness_broker: Broker,
        worker_id: WorkerId,
        refresh_deadlines: Callable[[], None],
    ) -> None:
        self._agent_host = agent_host
        self._clock = clock
        self._epochs = epochs
        self._rules = rules
        self._telemetry = telemetry
        self._witness_broker = witness_broker
        self._worker_id = worker_id
        self._table = table
        self._health = health
        self._refresh_deadlines = refresh_deadlines
        self._passes = 0
        self._synced_drop_count = 0
        """The lease table's drop count at the last successful renewal."""
        self._to_restore: list[LeaseEntry] = []
        self._unknown_sessions: tuple[SessionId, ...] = ()
        self._lock = threading.Lock()

    def restore(self, entries: list[LeaseEntry]) -> None:
        """Queue leases that Redis lost but SQL confirmed, to be restored on the next pass."""
        with self._lock:
            self._to_restore.extend(entries)

    def __call__(self) -> None:
        """Renew all leases and update the agents' deadlines. The loop retries on `Unavailable`."""
        if not self._health.check("renew"):
            return
        self._restore()
        drop_count = self._table.drop_count
        held, counter, pending = self._table.renew_view()
        self._passes += 1
        has_work = held or pending or self._unknown_sessions or drop_count != self._synced_drop_count
        if not has_work and self._passes % _IDLE_PASSES:
            self._health.report_confirmed("renew")
            return
        sent_at = self._clock.boottime()
        try:
            reply = self._renew(held, counter, pending)
        except EpochMismatch:
            self._count("epoch", 1)
            return
        except Unavailable:
            self._count("error", 1)
            raise
        self._synced_drop_count = drop_count
        self._apply(held, reply, sent_at)

    def _renew(self, held: list[HeldLease], counter: int, pending: list[ClaimToken]) -> RenewReply:
        try:
            return self._send(self._epochs.current(), held, counter, pending)
        except EpochMismatch:
            return self._send(self._epochs.refresh_for_renewal(self._witness_broker), held, counter, pending)

    def _send(self, epoch: EpochId, held: list[HeldLease], counter: int, pending: list[ClaimToken]) -> RenewReply:
        return self._witness_broker.renew(
            epoch,
            self._worker_id,
            held,
            lease=self._rules.lease,
            counter=counter,
            pending=pending,
            agentless=[session for session in self._unknown_sessions if not self._table.has_session(session)],
        )

    def _apply(self, held: list[HeldLease], reply: RenewReply, sent_at: float) -> None:
        by_state: dict[RenewalStatus, list[HeldLease]] = {state: [] for state in RenewalStatus}
        for each, state in zip(held, reply.states, strict=True):
            by_state[state].append(each)
        self._table.record_renewal(by_state[RenewalStatus.EXTENDED], sent_at=sent_at)
        for state, members in by_state.items():
            self._count(str(state), len(members))
        self._unknown_sessions = reply.unknown_sessions
        if by_state[RenewalStatus.LOST]:
            self._table.flag_unconfirmed(by_state[RenewalStatus.LOST])
            self._refresh_deadlines()
        self._agent_host.extend(self._table.deadlines())
        self._health.report_confirmed("renew")

    def _restore(self) -> None:
        with self._lock:
            entries, self._to_restore = self._to_restore, []
        restores = [
            RestoreRequest(
                session_id=e.session_id,
                worker_id=self._worker_id,
                token=e.token,
                parked=e.phase.parked,
                lane=e.lane,
                workspace_id=e.workspace_id,
                ready_class=e.ready_class,
                life=self._rules.lease,
            )
            for e in entries
            if e.lane is not None and e.workspace_id is not None
        ]
        if not restores:
            return
        try:
            self._witness_broker.restore(self._epochs.current(), restores)
        except (LeaseError, Unavailable) as error:
            log.debug("cannot restore leases in Redis; retrying at the next renewal: %s", error)

    def _count(self, outcome: str, number: int) -> None:
        if number:
            self._telemetry.count("oah_renewals_total", number, outcome=outcome)


class LossListener(Protocol):
    """Receives lost leases and stop requests from the SQL liveness mark."""

    def lost(self, entries: list[LeaseEntry]) -> None: ...
    def stop_runs(self, stops: tuple[StopRequest, ...]) -> None: ...


class LivenessMarker:
    """Updates the liveness mark on the worker's owner rows and collects stop requests."""

    def __init__(
        self,
        table: LeaseTable,
        health: HealthMonitor,
        renew: LeaseRenewer,
        losses: LossListener,
        *,
        agent_host: AgentHost,
        clock: Clock,
        rules: WorkerRules,
        store: Store,
        telemetry: Telemetry,
        worker_id: WorkerId,
    ) -> None:
        self._agent_host = agent_host
        self._clock = clock
        self._rules = rules
        self._store = store
        self._telemetry = telemetry
        self._worker_id = worker_id
        self._table = table
        self._health = health
        self._renewer = renew
        self._losses = losses

    def __call__(self) -> None:
        """Mark all owned sessions and update the agents' deadlines. The loop retries on `Unavailable`."""
        if not self._health.check("mark"):
            return
        view = self._table.mark_view()
        begun_at = self._clock.boottime()
        if not view:
            self._health.report_confirmed("mark")
            return
        try:
            reply = self._store.attempts.mark(self._worker_id, view, timeout=self._rules.period / 2)
        except Unavailable:
            self._telemetry.count("oah_marks_total", outcome="error")
            raise
        read = [pair for pair in view if pair[0] not in reply.unread]
        self._table.record_activity(reply.idle_for, begun_at=begun_at)
        to_restore, lost = self._table.apply_mark(read, reply.confirmed, begun_at=begun_at)
        self._agent_host.extend(self._table.deadlines())
        self._agent_host.confirm_mark(begun_boottime=begun_at)
        self._telemetry.count("oah_marks_total", len(reply.confirmed), outcome="kept")
        self._health.report_confirmed("mark")
        if to_restore:
            self._renewer.restore(to_restore)
        if lost:
            self._telemetry.count("oah_marks_total", len(lost), outcome="lost")
            self._losses.lost(lost)
        if reply.stops:
            self._losses.stop_runs(reply.stops)

"""Move a single-use worker through its stages. `oah/core/policy/scaling/pod_life.py` decides them."""

import logging
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from oah.core.model.fleet.worker import WorkerUse
from oah.core.model.ids import SessionId
from oah.core.model.runs.run import ReadyClass, RunStatus
from oah.core.model.sessions.session import Session, SessionState
from oah.core.policy.scaling import pod_life
from oah.errors import NotFound
from oah.ports.broker.epochs import EpochSource
from oah.ports.broker.protocol import BindRequest, Broker
from oah.ports.clock import Clock
from oah.ports.homes import Homes
from oah.ports.store.access.audit import AuditFilter
from oah.ports.store.protocol import RunFence
from oah.ports.store.store import Store
from oah.ports.store.types import RunFilter
from oah.worker.capacity.slots import Slots
from oah.worker.rules import ProfileRules, WorkerRules
from oah.worker.sole_session import SoleSession
from oah.worker.state.lease_table import LeaseTable
from oah.worker.unsaved_files import UnsavedFiles

log = logging.getLogger(__name__)
_UNFINISHED = tuple(status for status in RunStatus if not status.terminal)
_WITHOUT_SNAPSHOT = (None, "worker_lost")
"""The outcomes of an attempt that has not recorded its files."""


@dataclass(frozen=True, slots=True)
class _Closing:
    """The close of a session with unsaved files. `seen_at` is on the worker's monotonic clock."""

    closed_at: datetime | None
    seen_at: float
    is_released: bool
    has_tried_last: bool = False


class Retirement:
    """Polls the worker's session once a second. Only `record_activity` may be called from other threads."""

    def __init__(
        self,
        sole: SoleSession,
        table: LeaseTable,
        slots: Slots,
        *,
        broker: Broker,
        clock: Clock,
        epochs: EpochSource,
        homes: Homes,
        place: str | None,
        profile: Callable[[str], ProfileRules],
        rules: WorkerRules,
        store: Store,
        unsaved: UnsavedFiles,
        is_leaving: Callable[[], bool],
        is_accepting: Callable[[], bool],
        on_change: Callable[[], None],
    ) -> None:
        self._broker = broker
        self._clock = clock
        self._epochs = epochs
        self._homes = homes
        self._place = place
        self._profile = profile
        self._rules = rules
        self._store = store
        self._sole = sole
        self._table = table
        self._slots = slots
        self._unsaved = unsaved
        self._is_leaving = is_leaving
        self._is_accepting = is_accepting
        self._on_change = on_change
        self._announced = sole.use
        self._active_at = clock.monotonic()
        self._ready_since: float | None = None
        self._closing: _Closing | None = None
        self._recorded: set[RunFence | None] = set()
        """The attempts whose changes the session's record covers. None stands for those before a restart."""

    def record_activity(self) -> None:
        """Restart the timer that measures how long the worker's session has been idle."""
        self._active_at = self._clock.monotonic()

    def resume_after_restart(self) -> None:
        """Tie the session to this disk before a fresh worker starts its recovered run. Raises Unavailable."""
        if (session_id := self._sole.id) is not None:
            self._mark_unsaved(session_id)
            self._unsaved.add(session_id)

    def __call__(self) -> None:
        """Take the next step, and announce a new stage. Raises Unavailable or EpochMismatch."""
        session_id = self._sole.id
        action = None if session_id is None or not self._sole.use.has_session else self._advance(session_id)
        if action is pod_life.Action.DISCARD:
            log.warning("discarding the unsaved files of session %s, which its user has closed", session_id)
        self._announce()
        if session_id is not None and action is not None:
            self._act(session_id, action)

    def _advance(self, session_id: SessionId) -> pod_life.Action | None:
        sole = self._sole
        drops = self._table.drop_count
        if self._is_leased():
            self._ready_since = None
            sole.advance(pod_life.decide(sole.use, pod_life.Leased(has_children=self._has_unfinished_children())).use)
            return None
        try:
            step = pod_life.decide(sole.use, self._observe_idle(session_id))
        except NotFound:
            step = pod_life.decide(sole.use, pod_life.Deleted())
        entered = sole.advance(step.use, is_current=lambda: not self._is_leased() and self._table.drop_count == drops)
        return step.action if entered else None

    def _announce(self) -> None:
        sole = self._sole
        use = sole.use
        if use is self._announced:
            return
        self._announced = use
        log.info("single-use worker of session %s: %s", sole.id, use)
        self._on_change()
        if use is WorkerUse.SPENT and sole.id is not None:
            self._end_preference(sole.id)

    # --- facts ---

    def _is_leased(self) -> bool:
        """Return whether the worker has its session. An attempt that has lost its lease can still be closing."""
        return bool(len(self._table) or self._slots.working)

    def _has_unfinished_children(self) -> bool:
        """Return whether an active run on this worker has an unfinished child run.

        This queries SQL, because a parent can also wait by polling its children, which the worker does not see.
        """
        filters = (
            RunFilter(parent_run_id=each.fence.run_id, status=_UNFINISHED, limit=1) for each in self._slots.working
        )
        return any(self._store.runs.list_runs(where).items for where in filters)

    def _observe_idle(self, session_id: SessionId) -> pod_life.Idle:
        session, disk = self._read_disk(session_id, self._sole.attempt)
        overview = self._store.sessions.get_overviews([session_id]).get(session_id)
        queued = self._store.queues.get_queued_sessions([session_id], self._epochs.current())
        now = self._clock.monotonic()
        if not any(each.ready_class is not None and not each.holds for each in queued):
            self._ready_since = None
        elif self._ready_since is None:
            self._ready_since = now
        closing = self._observe_closing(session) if disk is pod_life.Disk.UNSAVED else None
        # An active run that this worker does not hold is asleep or on another worker.
        has_active_run = overview is not None and overview.active_run_id is not None
        return pod_life.Idle(
            disk=disk,
            has_left=session.state is SessionState.CLOSED or has_active_run,
            has_idled_out=self._is_leaving() or now - self._active_at >= self._rules.warm_idle.total_seconds(),
            ready_for=None if self._ready_since is None else timedelta(seconds=now - self._ready_since),
            is_accepting=self._is_accepting(),
            released_for=timedelta(seconds=now - closing.seen_at) if closing and closing.is_released else None,
            has_tried_last=closing is not None and closing.has_tried_last,
        )

    def _observe_closing(self, session: Session) -> _Closing | None:
        """Read who has closed the session, once for each close."""
        if session.state is not SessionState.CLOSED:
            self._closing = None
        elif self._closing is None or self._closing.closed_at != session.closed_at:
            where = AuditFilter(subject=session.id, action="session.")
            entries = self._store.audit_log.list_audit_entries(where).items
            history = [(each.action, each.actor) for each in entries]
            self._closing = _Closing(session.closed_at, self._clock.monotonic(), pod_life.is_released(history))
        return self._closing

    def _read_disk(self, session_id: SessionId, attempt: RunFence | None) -> tuple[Session, pod_life.Disk]:
        """Return the session, and how this worker's copy of its files compares with its record in SQL.

        The attempt's outcome is read first, so that the session has the snapshot that was recorded with it.
        """
        if attempt not in self._recorded and self._has_ended_in_order(attempt):
            self._recorded.add(attempt)
        session = self._store.sessions.get_session(session_id, None)
        rules = self._profile(session.lane.profile).home
        is_interrupted = (
            attempt not in self._recorded and rules is not None and self._homes.has_directories(session, rules)
        )
        home = pod_life.locate(session.home, self._sole.arrival) if is_interrupted else session.home
        disk = pod_life.classify_disk(home, self._place, is_interrupted=is_interrupted)
        if disk is pod_life.Disk.UNSAVED:
            self._recorded.add(attempt)
        return session, disk

    def _has_ended_in_order(self, attempt: RunFence | None) -> bool:
        if attempt is None:
            return False
        attempts = self._store.runs.list_attempts(attempt.run_id)
        return any(each.attempt == attempt.attempt and each.outcome not in _WITHOUT_SNAPSHOT for each in attempts)

    # --- actions ---

    def _act(self, session_id: SessionId, action: pod_life.Action) -> None:
        if action is pod_life.Action.TAKE:
            self._take(session_id)
        elif action in (pod_life.Action.SAVE, pod_life.Action.SAVE_LAST):
            self._mark_unsaved(session_id)
            self._unsaved.add(session_id)
            self._unsaved.retry()
        if action is pod_life.Action.SAVE_LAST and self._closing is not None:
            self._closing = replace(self._closing, has_tried_last=True)

    def _mark_unsaved(self, session_id: SessionId) -> None:
        """Record in SQL that this worker's disk has changes that the session's snapshot lacks.

        SQL refuses that while the session has an owner, so a later poll retries.
        """
        attempt = self._sole.attempt
        try:
            session, disk = self._read_disk(session_id, attempt)
        except NotFound:
            return
        home = pod_life.locate(session.home, self._sole.arrival)
        if home is None or disk is not pod_life.Disk.AHEAD:
            return
        if self._store.conversations.replace_idle_home(session_id, session.home, pod_life.mark_unsaved(home)):
            self._recorded.add(attempt)

    def _take(self, session_id: SessionId) -> None:
        if self._place is not None:
            request = BindRequest(session_id, None, ReadyClass.BACKGROUND, self._place, self._rules.affinity)
            self._broker.bind(self._epochs.current(), [request])

    def _end_preference(self, session_id: SessionId) -> None:
        """Keep the session's next run from waiting for this worker."""
        store = self._store
        try:
            home = store.sessions.get_session(session_id, None).home
        except NotFound:
            return
        if home is not None and home.place == self._place:
            store.conversations.end_preferences([session_id])

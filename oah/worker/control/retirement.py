"""Move a single-use worker through its stages. The controller deletes its pod once it reports that it is spent."""

from __future__ import annotations

import logging
from collections.abc import Callable
from datetime import timedelta

from oah.core.model.ids import SessionId
from oah.core.model.run import RunStatus
from oah.core.model.session import SessionState
from oah.core.model.worker import WorkerUse
from oah.core.policy.scaling.single_use import IdleSession, decide_use
from oah.errors import NotFound
from oah.ports.store.types import RunFilter
from oah.worker.capacity.slots import Slots
from oah.worker.context import WorkerContext
from oah.worker.sole_session import SoleSession
from oah.worker.state.lease_table import LeaseTable

log = logging.getLogger(__name__)
_UNFINISHED = tuple(status for status in RunStatus if not status.terminal)


class Retirement:
    """Polls the worker's session once a second. Only `record_activity` may be called from other threads."""

    def __init__(
        self,
        context: WorkerContext,
        sole: SoleSession,
        table: LeaseTable,
        slots: Slots,
        *,
        is_leaving: Callable[[], bool],
        on_change: Callable[[], None],
    ) -> None:
        self._context = context
        self._sole = sole
        self._table = table
        self._slots = slots
        self._is_leaving = is_leaving
        self._on_change = on_change
        self._announced = sole.use
        self._active_at = context.clock.monotonic()
        self._unready_at = self._active_at

    def record_activity(self) -> None:
        """Start the idle time again."""
        self._active_at = self._context.clock.monotonic()

    def __call__(self) -> None:
        """Update the stage, and announce a new one. Raises Unavailable."""
        sole = self._sole
        if sole.id is not None and sole.use.has_session:
            self._advance(sole.id)
        use = sole.use
        if use is self._announced:
            return
        self._announced = use
        log.info("single-use worker of session %s: %s", sole.id, use)
        self._on_change()
        if use is WorkerUse.SPENT and sole.id is not None:
            self._end_preference(sole.id)

    def _advance(self, session_id: SessionId) -> None:
        table = self._table
        drops = table.drop_count
        if len(table):
            self._unready_at = self._context.clock.monotonic()
            self._sole.advance(WorkerUse.DELEGATING if self._has_unfinished_children() else WorkerUse.SERVING)
            return
        idle_limit = timedelta(0) if self._is_leaving() else self._context.rules.warm_idle
        try:
            use = decide_use(self._read_session(session_id), idle_limit=idle_limit)
        except NotFound:
            use = WorkerUse.SPENT
        self._sole.advance(use, is_current=lambda: not len(table) and table.drop_count == drops)

    def _has_unfinished_children(self) -> bool:
        """Query SQL, because a parent can also wait by polling its children, which the worker does not see."""
        filters = (
            RunFilter(parent_run_id=each.fence.run_id, status=_UNFINISHED, limit=1) for each in self._slots.working
        )
        return any(self._context.store.runs.list_runs(where).items for where in filters)

    def _read_session(self, session_id: SessionId) -> IdleSession:
        context = self._context
        session = context.store.sessions.get_session(session_id, None)
        overview = context.store.sessions.get_overviews([session_id]).get(session_id)
        queued = context.store.queues.get_queued_sessions([session_id], context.epochs.current())
        now = context.clock.monotonic()
        if not any(each.ready_class is not None and not each.holds for each in queued):
            self._unready_at = now
        home = session.home
        is_here = home is not None and home.place == context.place
        # An active run that this worker does not hold is asleep or on another worker.
        has_active_run = overview is not None and overview.active_run_id is not None
        return IdleSession(
            is_unsaved=is_here and home is not None and not home.is_saved,
            has_left=session.state is SessionState.CLOSED or has_active_run or not is_here,
            idle_for=timedelta(seconds=now - self._active_at),
            ready_for=timedelta(seconds=now - self._unready_at),
        )

    def _end_preference(self, session_id: SessionId) -> None:
        """Keep the session's next run from waiting for this worker."""
        store = self._context.store
        try:
            home = store.sessions.get_session(session_id, None).home
        except NotFound:
            return
        if home is not None and home.place == self._context.place:
            store.conversations.end_preferences([session_id])

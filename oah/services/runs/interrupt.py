"""Stop a session's current work after an interrupting run has been committed.

The submit transaction has already flagged the active run, so notifying its worker only reduces latency. A run in retry
backoff is also current work, and is cancelled here in a separate transaction. If that fails, the new run starts after
the backoff.
"""

from __future__ import annotations

import contextlib

from oah.core.model.ids import EpochId
from oah.core.model.runs.run import OnBusy, Run, RunStatus, StopReason
from oah.core.model.sessions.backoff import is_held_for_retry
from oah.core.model.sessions.session import HoldReason, Session
from oah.errors import LeaseError, NotFound, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.store.protocol import AcceptedRun, NewRun, Store
from oah.services.runs.cancel import announce, cancel_children

SCAN_LIMIT = 1_000
"""Maximum runs scanned. Matches the default limit on queued runs per session."""


def interrupt_current_run(
    store: Store, broker: Broker, epoch: EpochId | None, new: NewRun, accepted: AcceptedRun
) -> None:
    """Notify the interrupted run's worker and cancel its children, on a best-effort basis."""
    if accepted.replayed or not new.on_busy.stops_active_run:
        return
    stopped = accepted.stopped
    with contextlib.suppress(Unavailable, LeaseError, NotFound):
        if stopped is None:
            _cancel_pending_retry(store, broker, epoch, new)
            return
        cancel_children(store, broker, epoch, [stopped.run_id])  # First, because the parent's end frees a slot.
        if stopped.worker_id is not None:
            broker.notify_workers([stopped.worker_id], fail_fast=True)


def _cancel_pending_retry(store: Store, broker: Broker, epoch: EpochId | None, new: NewRun) -> None:
    session = store.sessions.get_session(new.session_id, None)
    if HoldReason.BACKOFF not in session.holds:
        return
    reason = StopReason.ROLLBACK if new.on_busy is OnBusy.ROLLBACK else StopReason.INTERRUPT
    for run in store.runs.list_session_queue(new.session_id, limit=SCAN_LIMIT):
        if _waits_for_retry(run, session) and (new.parent is None or run.parent_run_id == new.parent.run_id):
            announce(store, broker, epoch, [store.runs.cancel(run.id, None, by=new.by, reason=reason)])
            cancel_children(store, broker, epoch, [run.id])


def _waits_for_retry(run: Run, session: Session) -> bool:
    """Return whether this run's retry is the cause of the session's backoff hold."""
    return run.status is RunStatus.QUEUED and run.failed_attempts > 0 and is_held_for_retry(session.holds, run.due_at)

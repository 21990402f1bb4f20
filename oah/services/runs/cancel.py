"""Cancel runs in SQL, then update Redis or notify the owning worker.

A queued run ends immediately. An active run is only flagged, and its worker stops it. If a cancel empties a session's
queue, the session is removed from the ready set and SQL is read again to catch a concurrent submit.

Cancellation cascades from the parent to its descendants, level by level, with one transaction per run. The leader
(`CancelChildren`) finishes cascades cut short by a crash, an outage or the inline limit. It also cancels children that
were submitted while the parent was stopping.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta

from oah.core.model.ids import EpochId, RunId, WorkspaceId
from oah.core.model.run import StopReason
from oah.errors import LeaseError, NotFound, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.store.children import ChildToCancel
from oah.ports.store.commands import CommandKind, CommandStore
from oah.ports.store.protocol import CancelReply, CancelResult, Store
from oah.services.dispatch.placement import SessionPlacement, force_ready_if_unheld

MAX_INLINE_CHILD_CANCELS = 200
"""Maximum descendants cancelled before the request returns. The leader cancels the rest."""

PAGE_SIZE = 500


def cancel(
    store: Store,
    broker: Broker,
    epoch: EpochId | None,
    run_id: RunId,
    workspace_id: WorkspaceId | None,
    *,
    by: str,
    kill_after: timedelta | None = None,
) -> CancelReply:
    """Cancel a run and its descendants.

    If `kill_after` is set, an active run's agent is killed when it takes longer than that to stop. Raises `NotFound`,
    or `Unavailable` for SQL failures. Missed Redis updates are repaired later.
    """
    cancellation = cancel_one(store, broker, epoch, run_id, workspace_id, by=by, reason=StopReason.CANCEL)
    if cancellation.result is CancelResult.SIGNALLED and kill_after is not None:
        _request_kill(store.commands, broker, cancellation, kill_after, by=by)
    if cancellation.result is not CancelResult.TOO_LATE:
        cancel_children(store, broker, epoch, run_id)
    return cancellation


def cancel_children(store: Store, broker: Broker, epoch: EpochId | None, parent: RunId) -> int:
    """Cancel a stopping run's descendants and return the count. Failures are left to the leader."""
    level, done = [parent], 0
    with contextlib.suppress(Unavailable):
        while level and done < MAX_INLINE_CHILD_CANCELS:
            children = store.child_runs.list_children_to_cancel(level, limit=MAX_INLINE_CHILD_CANCELS - done)
            for child in children:
                _cancel_child(store, broker, epoch, child)
            done += len(children)
            level = [child.run_id for child in children]
    return done


@dataclass(frozen=True, slots=True)
class CancelChildren:
    """Leader task that cancels the unfinished children of cancelled runs."""

    store: Store
    broker: Broker

    def __call__(self, epoch: EpochId, going_on: Callable[[], bool] = lambda: True) -> int:
        """Scan all parents once and return the number of children cancelled.

        The next scan handles the next level of descendants. Raises `Unavailable`.
        """
        after: RunId | None = None
        cancelled = 0
        while going_on():
            parents = self.store.child_runs.list_parents_with_live_children(after=after, limit=PAGE_SIZE)
            children = self.store.child_runs.list_children_to_cancel(parents, limit=PAGE_SIZE)
            for child in children:
                cancelled += _cancel_child(self.store, self.broker, epoch, child)
            if len(children) == PAGE_SIZE:
                continue  # these parents may have more children
            if len(parents) < PAGE_SIZE:
                break
            after = parents[-1]
        return cancelled


def _request_kill(store: CommandStore, broker: Broker, found: CancelReply, kill_after: timedelta, *, by: str) -> None:
    if found.owner is None:
        return
    data = {"after_ms": kill_after // timedelta(milliseconds=1)}
    store.send_run_command(found.owner, CommandKind.KILL, found.run.id, found.run.attempt, by=by, data=data)
    with contextlib.suppress(Unavailable):  # the worker also polls on each heartbeat
        broker.notify_workers([found.owner], fail_fast=True)


def _cancel_child(store: Store, broker: Broker, epoch: EpochId | None, child: ChildToCancel) -> bool:
    try:
        cancellation = cancel_one(store, broker, epoch, child.run_id, None, by=child.by, reason=StopReason.PARENT)
    except NotFound:
        return False  # already deleted by retention
    return cancellation.result is not CancelResult.TOO_LATE


def cancel_one(
    store: Store,
    broker: Broker,
    epoch: EpochId | None,
    run_id: RunId,
    workspace_id: WorkspaceId | None,
    *,
    by: str,
    reason: StopReason,
) -> CancelReply:
    """Cancel a run without its children. Raises `NotFound`, or `Unavailable` for SQL failures."""
    cancellation = store.runs.cancel(run_id, workspace_id, by=by, reason=reason)
    # The cancel is committed, so a failure here is safe. The worker sees it with its next liveness mark, a start finds
    # no run, and reconciliation repairs the ready set.
    with contextlib.suppress(Unavailable, LeaseError):
        _notify_broker(store, broker, epoch, cancellation)
    return cancellation


def _notify_broker(store: Store, broker: Broker, epoch: EpochId | None, found: CancelReply) -> None:
    if found.after is not None and found.after.event_number:
        broker.publish_event_hints([(found.run.session_id, found.after.event_number)])
    match found.result:
        case CancelResult.SIGNALLED:
            broker.notify_workers([found.owner] if found.owner is not None else [], fail_fast=True)
        case CancelResult.REMOVED if epoch is not None:
            _dequeue(store, broker, epoch, found)
        case _:
            return


def _dequeue(store: Store, broker: Broker, epoch: EpochId, found: CancelReply) -> None:
    session_id = found.run.session_id
    if found.run.due_at is not None:  # remove any delayed-run entry
        broker.remove_due(epoch, [found.run.id])
    if found.unheld:
        SessionPlacement(store, broker).put(
            epoch, [force_ready_if_unheld(each) for each in store.queues.get_queued_sessions([session_id], epoch)]
        )
    elif found.after is not None and found.after.waiting is None:
        broker.cancel(epoch, [session_id])
        SessionPlacement(store, broker).put(epoch, store.queues.get_queued_sessions([session_id], epoch))

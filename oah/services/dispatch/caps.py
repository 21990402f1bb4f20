"""Copy weights, caps and pauses from SQL to Redis, and repair the sets of active sessions that the caps count.

A pause is a cap of zero: Redis hands out no sessions of the group, and active runs continue.

The repair removes sessions that have no owner row in SQL from those sets. A newly claimed session is counted before its
owner row exists. A session is therefore removed only if its row is missing on two consecutive passes, and never while
Redis has it leased.

Caps are counted with sets, because a set can be checked against SQL whereas a counter would drift.
"""

import contextlib
from dataclasses import dataclass, field

from oah.core.model.dispatch.group import ALL, Group, GroupKind, group_for_workspace
from oah.core.model.ids import EpochId, SessionId
from oah.errors import LeaseError, Unavailable
from oah.ports.broker.protocol import Broker, GroupCap, WorkspaceLimit
from oah.ports.store.dispatch.pauses import PauseStore
from oah.ports.store.protocol import AccessStore, DispatchStore
from oah.ports.telemetry import Telemetry


@dataclass(frozen=True, slots=True)
class DispatchLimits:
    """Workspace weights and group caps to apply in Redis."""

    workspaces: tuple[WorkspaceLimit, ...]
    groups: tuple[GroupCap, ...]

    @classmethod
    def read(cls, access: AccessStore, pauses: PauseStore) -> DispatchLimits:
        """Load the limits from SQL, treating pauses and exhausted budgets as zero caps. Raises `Unavailable`."""
        paused = {pause.group for pause in pauses.list_pauses()}
        paused.update(map(group_for_workspace, pauses.list_over_budget()))
        workspaces = tuple(
            WorkspaceLimit(w.id, w.weight, 0 if group_for_workspace(w.id) in paused else w.max_active_runs)
            for w in access.list_workspaces()
        )
        caps = {cap.group: cap.max_active_runs for cap in pauses.list_caps()}
        caps |= {group: 0 for group in paused if group.kind is not GroupKind.WORKSPACE}
        return cls(workspaces, tuple(GroupCap(group, limit) for group, limit in sorted(caps.items())))


def sync_limits(pause_store: PauseStore, access_store: AccessStore, broker: Broker, epoch: EpochId) -> DispatchLimits:
    """Copy all limits from SQL to Redis. Raises `Unavailable` or `EpochMismatch`."""
    limits = DispatchLimits.read(access_store, pause_store)
    broker.set_workspace_limits(epoch, limits.workspaces)
    broker.set_group_caps(epoch, limits.groups)
    return limits


def try_sync_limits(pause_store: PauseStore, access_store: AccessStore, broker: Broker, epoch: EpochId | None) -> bool:
    """Try to sync the limits and return whether it worked. Reconciliation retries within seconds."""
    if epoch is not None:
        with contextlib.suppress(Unavailable, LeaseError):
            sync_limits(pause_store, access_store, broker, epoch)
            return True
    return False


@dataclass(slots=True)
class LimitSync:
    """Syncs pause and cap changes that Redis may have missed, and budgets that were exhausted or reset.

    A pass costs three small reads when nothing has changed. If it raises `Unavailable` or `EpochMismatch`, the next
    pass retries.
    """

    pause_store: PauseStore
    access_store: AccessStore
    broker: Broker
    _published: object = None

    def __call__(self, epoch: EpochId) -> bool:
        """Sync the limits if they or the epoch changed, and return whether a sync was needed."""
        rows = (
            epoch,
            self.pause_store.list_pauses(),
            self.pause_store.list_caps(),
            self.pause_store.list_over_budget(),
        )
        if rows == self._published:
            return False
        self._published = None
        sync_limits(self.pause_store, self.access_store, self.broker, epoch)
        self._published = rows
        return True


@dataclass(slots=True)
class RecomputeCaps:
    """Removes unowned sessions from Redis's cap counts on each reconciliation pass."""

    store: DispatchStore
    broker: Broker
    telemetry: Telemetry
    _missing: dict[Group, frozenset[SessionId]] = field(default_factory=dict)

    def __call__(self, epoch: EpochId) -> int:
        """Return the number of sessions removed. Raises `Unavailable` or `EpochMismatch`."""
        limits = sync_limits(self.store.pauses, self.store.access, self.broker, epoch)
        groups = [ALL, *(group_for_workspace(w.workspace_id) for w in limits.workspaces)]
        groups += [cap.group for cap in limits.groups if cap.group.kind is GroupKind.PROFILE]
        counted = dict(zip(groups, self.broker.list_active_sessions(groups), strict=True))
        all_sessions = sorted({*sessions for sessions in counted.values()})
        owned = {row.session_id for row in self.store.owners.get_owners(all_sessions)} if all_sessions else set()
        missing = {group: frozenset(sessions) - owned for group, sessions in counted.items() if sessions}
        dropped: set[SessionId] = set()
        for group, sessions in missing.items():
            confirmed_missing = sessions & self._missing.get(group, frozenset())
            if confirmed_missing and self.broker.drop_active(epoch, group, sorted(confirmed_missing)):
                dropped |= confirmed_missing
        self._missing = missing
        if dropped:
            self.telemetry.count("oah_reconcile_repairs_total", len(dropped), repair="cap")
        return len(dropped)

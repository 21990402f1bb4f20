"""Pause and cap groups of sessions.

Changes are committed to SQL, then copied to Redis immediately or by the next reconciliation. Sessions that were just
claimed may still start. Active runs, including those waiting for an answer, continue.
"""

from dataclasses import dataclass

from oah.core.model.dispatch.group import ALL, Cap, Group, GroupKind, Pause, group_for_workspace
from oah.core.model.ids import EpochId, WorkspaceId
from oah.core.policy.access import admission
from oah.errors import Forbidden, InvalidRequest
from oah.ports.broker.protocol import Broker
from oah.ports.store.dispatch.pauses import PauseStore
from oah.ports.store.protocol import AccessStore
from oah.services.access import workspaces
from oah.services.dispatch import caps

MAX_REASON_BYTES = 2_000
MAX_CAP = 1_000_000_000


def resolve_group(store: AccessStore, kind: GroupKind, name: str | None, *, bound_to: WorkspaceId | None) -> Group:
    """Resolve the group named in a request. A caller with `bound_to` set may name only that workspace.

    Raises `InvalidRequest`, `NotFound` or `Forbidden`.
    """
    if kind is GroupKind.WORKSPACE:
        return group_for_workspace(workspaces.resolve(store, name, bound_to))
    if bound_to is not None:
        raise Forbidden(f"a workspace key cannot manage groups of kind '{kind}'", hint="use an admin key")
    if kind is GroupKind.ALL:
        if name:
            raise InvalidRequest("the group 'all' does not take a name")
        return ALL
    return Group(kind, admission.validate_name(name or "", field_name=kind))


@dataclass(frozen=True, slots=True)
class PauseService:
    """Changes pauses and caps on behalf of one operator. Raises `Unavailable` for SQL failures."""

    pause_store: PauseStore
    access_store: AccessStore
    broker: Broker
    epoch: EpochId | None
    by: str

    def pause(self, group: Group, reason: str | None) -> Pause:
        """Stop starting runs in the group. Raises `NotFound` or `InvalidRequest`."""
        if reason is not None:
            admission.validate_text(reason, field_name="reason", limit=MAX_REASON_BYTES)
        created = self.pause_store.pause_group(group, by=self.by, reason=reason)
        self.sync_broker()
        return created

    def resume(self, group: Group) -> bool:
        """Resume the group and return whether it was paused."""
        was_paused = self.pause_store.resume_group(group, by=self.by)
        self.sync_broker()
        return was_paused

    def cap(self, group: Group, limit: int | None) -> Cap | None:
        """Limit the group's concurrent runs, or remove the limit with None. Raises `InvalidRequest`."""
        if limit is not None and not 1 <= limit <= MAX_CAP:
            raise InvalidRequest(
                f"max_active_runs must be 1 to {MAX_CAP}, or null for no cap",
                hint="to allow no runs, pause the group instead",
            )
        if limit is None:
            self.pause_store.drop_cap(group, by=self.by)
            created = None
        else:
            created = self.pause_store.set_cap(group, limit, by=self.by)
        self.sync_broker()
        return created

    def sync_broker(self) -> None:
        """Copy the current limits to Redis on a best-effort basis."""
        caps.try_sync_limits(self.pause_store, self.access_store, self.broker, self.epoch)

"""Create, update and resolve workspaces."""

from collections.abc import Mapping
from typing import Any

from oah.core.model.access.workspace import DEFAULT_WORKSPACE, Workspace
from oah.core.model.ids import WorkspaceId
from oah.core.model.runs.run import RecoveryStrategy
from oah.core.model.storage.home import worktree_from_dict
from oah.core.policy.access import admission
from oah.core.policy.access.workspace_bounds import validate_bounds
from oah.errors import NotFound
from oah.ports.clock import Ids
from oah.ports.store.protocol import AccessStore
from oah.services.runs.sessions import check_worktree

SELF_MANAGED = frozenset(
    {
        "answers",
        "defaults",
        "worktree",
        "allowed_hosts",
        "recovery_strategy",
        "recovery_max_attempts",
        "idle_session_days",
    }
)
"""The fields that a workspace's own administrator may change. The others decide its share of the fleet."""


def create(
    store: AccessStore,
    ids: Ids,
    name: str,
    *,
    weight: int = 1,
    max_active_runs: int | None = None,
    max_queued_runs: int | None = None,
    runs_per_minute: int | None = None,
    runs_burst: int | None = None,
    recovery_strategy: RecoveryStrategy | None = None,
    recovery_max_attempts: int | None = None,
    by: str = "system",
) -> Workspace:
    """Create a workspace. Raises `InvalidRequest`, or `Conflict` if the name is taken."""
    admission.validate_name(name, field_name="workspace")
    validate_bounds(
        {
            "weight": weight,
            "max_active_runs": max_active_runs,
            "max_queued_runs": max_queued_runs,
            "runs_per_minute": runs_per_minute,
            "runs_burst": runs_burst,
            "recovery_max_attempts": recovery_max_attempts,
        }
    )
    return store.create_workspace(
        WorkspaceId(ids.new("ws")),
        name,
        weight=weight,
        max_active_runs=max_active_runs,
        max_queued_runs=max_queued_runs,
        runs_per_minute=runs_per_minute,
        runs_burst=runs_burst,
        recovery_strategy=recovery_strategy,
        recovery_max_attempts=recovery_max_attempts,
        by=by,
    )


def update(store: AccessStore, workspace: WorkspaceId, changes: Mapping[str, Any], *, by: str = "system") -> Workspace:
    """Update a workspace's limits, policies and default worktree. Raises `NotFound` or `InvalidRequest`."""
    validate_bounds(changes)
    worktree = worktree_from_dict(changes.get("worktree"))
    if worktree is not None:
        check_worktree(worktree)
        changes = {**changes, "worktree": worktree.to_dict()}
    return store.update_workspace(workspace, dict(changes), by=by)


def resolve(store: AccessStore, named: str | None, bound_to: WorkspaceId | None) -> WorkspaceId:
    """Resolve a workspace ID or name, defaulting to the caller's workspace and then to `default`.

    Raises `NotFound` if it does not exist or the caller is bound to another workspace.
    """
    if named is None:
        return bound_to or DEFAULT_WORKSPACE
    if named == bound_to:
        return bound_to
    found = store.get_workspace(named)
    if bound_to is not None and found.id != bound_to:
        raise NotFound(f"workspace '{named[:80]}' not found")
    return found.id

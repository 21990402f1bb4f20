"""Resolve runs and sessions for callers that may be using a run key.

A run key can access the run's children and the sessions it created for them. Other resources are reported as not found.
A run key matches no workspace, so a route that bypasses these helpers finds nothing.
"""

from oah.api.auth import Principal
from oah.api.state import ApiState
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.run import Run
from oah.core.model.sessions.session import Session
from oah.ports.store.protocol import RunFence
from oah.services.runs import children


def get_run_lineage(state: ApiState, fence: RunFence) -> children.ParentScope:
    """Load the run's lineage, which gives access to its children. Raises `NotFound` or `Unavailable`."""
    return children.load_parent_scope(state.context.store, fence, state.context.children)


def get_visible_run(state: ApiState, caller: Principal, run_id: str) -> Run:
    """Return a run that the caller can access, or raise `NotFound`."""
    store = state.context.store
    if caller.fence is not None:
        return children.get_child_run(store.runs, caller.fence.run_id, RunId(run_id))
    return store.runs.get_run(RunId(run_id), caller.workspace_id)


def resolve_run_workspace(state: ApiState, caller: Principal, run_id: str) -> WorkspaceId | None:
    """Return the workspace in which to look up a run, or None for all workspaces.

    For a run key this is the child run's workspace. Raises `NotFound` if the run is not its child.
    """
    return caller.workspace_id if caller.fence is None else get_visible_run(state, caller, run_id).workspace_id


def get_visible_session(state: ApiState, caller: Principal, session_id: str) -> Session:
    """Return a session that the caller can access, or raise `NotFound`."""
    if caller.fence is not None:
        return get_run_lineage(state, caller.fence).session(SessionId(session_id))
    return state.context.store.sessions.get_session(SessionId(session_id), caller.workspace_id)

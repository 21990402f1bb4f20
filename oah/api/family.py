"""What the key of a run opens besides that run: its children, and the sessions that its agent has opened for them.

Everything else is to it as what does not exist. A route that does not ask here finds nothing for such a key: the
workspace of a run's key is none.
"""

from __future__ import annotations

from oah.api.auth import Principal
from oah.api.state import ApiState
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.run import Run
from oah.core.model.session import Session
from oah.ports.store import RunFence
from oah.services import children


def get_run_lineage(state: ApiState, fence: RunFence) -> children.ParentScope:
    """The run and what is below it. Raises NotFound, Unavailable."""
    return children.load_parent_scope(state.context.store, fence, state.context.children)


def get_visible_run(state: ApiState, caller: Principal, run_id: str) -> Run:
    """A run that the caller may see. Raises NotFound."""
    store = state.context.store
    if caller.fence is not None:
        return children.get_child_run(store.runs, caller.fence.run_id, RunId(run_id))
    return store.runs.get_run(RunId(run_id), caller.workspace_id)


def resolve_run_workspace(state: ApiState, caller: Principal, run_id: str) -> WorkspaceId | None:
    """The workspace in which a run is looked for; of an agent's child its own. None: all. Raises NotFound."""
    return caller.workspace_id if caller.fence is None else get_visible_run(state, caller, run_id).workspace_id


def get_visible_session(state: ApiState, caller: Principal, session_id: str) -> Session:
    """A session that the caller may see. Raises NotFound."""
    if caller.fence is not None:
        return get_run_lineage(state, caller.fence).session(SessionId(session_id))
    return state.context.store.sessions.get_session(SessionId(session_id), caller.workspace_id)

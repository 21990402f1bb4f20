"""Find the parent of a session that an agent has created."""

from __future__ import annotations

from oah.core.model.ids import RunId
from oah.core.model.sessions.delegation import read_delegated
from oah.core.model.sessions.session import Session
from oah.ports.store.protocol import Store


def read_parent_session(store: Store, child: Session, creator: RunId) -> Session:
    """Return the session whose run `creator` created the session `child`. Raises `NotFound`.

    A child that was started with the `delegate` tool stores its parent's ID. That parent is found even after retention
    has deleted the run. It has the settings of its active run, if there is one.
    """
    delegated = read_delegated(child)
    parent = delegated["lead"] if delegated else store.runs.get_run(creator, child.workspace_id).session_id
    return store.sessions.get_acting_session(parent, child.workspace_id)

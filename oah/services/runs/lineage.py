"""Find the session that has created another."""

from __future__ import annotations

from oah.core.model.ids import RunId
from oah.core.model.sessions.delegation import read_delegated
from oah.core.model.sessions.session import Session
from oah.ports.store.protocol import Store


def read_parent_session(store: Store, child: Session, creator: RunId) -> Session:
    """Return the session that has created `child`, given the run `creator` that did so.

    A lead's child names its lead, so that is found even after retention has deleted the run. Raises NotFound.
    """
    delegated = read_delegated(child)
    parent = delegated["lead"] if delegated else store.runs.get_run(creator, child.workspace_id).session_id
    return store.sessions.get_session(parent, child.workspace_id)

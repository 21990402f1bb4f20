"""Find the ancestors of a session that an agent has created, and apply their present rights to it."""

from contextlib import suppress

from oah.core.model.ids import RunId
from oah.core.model.sessions.delegation import read_delegated
from oah.core.model.sessions.session import Session
from oah.core.policy.access.admission import AdmissionRules
from oah.core.policy.delegation.inheritance import limit_to_ancestors
from oah.errors import NotFound
from oah.ports.store.store import Store


def read_parent_session(store: Store, child: Session, creator: RunId) -> Session:
    """Return the session whose run `creator` created the session `child`. Raises `NotFound`.

    A child that was started with the `delegate` tool stores its parent's ID. That parent is found even after retention
    has deleted the run. It has the settings of its active run, if there is one.
    """
    delegated = read_delegated(child)
    parent = delegated["lead"] if delegated else store.runs.get_run(creator, child.workspace_id).session_id
    return store.sessions.get_acting_session(parent, child.workspace_id)


def read_limited_session(store: Store, rules: AdmissionRules, session: Session) -> Session:
    """Return a session with at most the present rights of its ancestors. Raises Unavailable."""
    lineage = [session]
    with suppress(NotFound):  # Retention has deleted an ancestor, from which the session's own settings were derived.
        while (creator := lineage[-1].parent_run_id) is not None:
            lineage.append(read_parent_session(store, lineage[-1], creator))
    return limit_to_ancestors(lineage, rules)

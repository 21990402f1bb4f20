"""Find the sessions and runs of a key's conversation.

A *conversation* consists of all sessions that have had one key in a workspace. Each rewind adds one.
"""

from collections.abc import Collection

from sqlalchemy import Connection, Select, select

from oah.adapters.sql.schema.runs import runs, sessions
from oah.core.model.ids import SessionId, WorkspaceId

SELECT_LAST_COMPLETED = (
    select(runs.c.id)
    .where(runs.c.session_id == sessions.c.id, runs.c.status.concat("") == "completed")
    .order_by(runs.c.ended_at.desc(), runs.c.id.desc())
    .limit(1)
    .correlate(sessions)
)
"""Selects the run to which a rewind of a session returns. A requeued run counts from its latest end."""
_SELECT_FIRST = (
    select(runs.c.id).where(runs.c.session_id == sessions.c.id).order_by(runs.c.created_at, runs.c.id).limit(1)
)


def list_conversation(connection: Connection, workspace_id: WorkspaceId, key: str) -> list[SessionId]:
    """Return the IDs of the sessions that have had a key."""
    return list(connection.scalars(select_conversation(workspace_id, key)))


def select_conversation(workspace_id: WorkspaceId, key: str) -> Select[SessionId]:
    """Select the IDs of the sessions that have had a key. The concatenation keeps SQLite on the index of keys."""
    return select(sessions.c.id).where(sessions.c.caller_key == key, sessions.c.workspace_id.concat("") == workspace_id)


def list_anchoring_runs(connection: Connection, run_ids: Collection[str]) -> set[str]:
    """Return the runs among `run_ids` that retention must keep, because their session is open and has a key.

    A rewind returns to the last completed run. The first run names the conversation, and proves that a release
    without this rule has deleted none.
    """
    owners = set(connection.scalars(select(runs.c.session_id).where(runs.c.id.in_(run_ids))))
    query = select(SELECT_LAST_COMPLETED.scalar_subquery(), _SELECT_FIRST.scalar_subquery()).select_from(sessions)
    is_keyed = (sessions.c.caller_key.is_not(None), sessions.c.state == "open")
    rows = connection.execute(query.where(sessions.c.id.in_(owners), *is_keyed))
    return {*row for row in rows}.intersection(run_ids)

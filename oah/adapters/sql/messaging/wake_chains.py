"""Count the wakes that cause each other without a prompt in between."""

from collections import defaultdict
from datetime import datetime

from sqlalchemy import Connection, delete, insert, select

from oah.adapters.sql.columns import now
from oah.adapters.sql.schema.delegation import wake_chains
from oah.adapters.sql.schema.runs import runs, sessions, workspaces
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.runs.run import RunKind
from oah.core.model.sessions.session import SessionState
from oah.core.policy.monitoring.problems import WakeChain

_chain = wake_chains.c


def record_wake(connection: Connection, session_id: SessionId, sending_run: str | None) -> None:
    """Update the chain of wakes for a locked session's new wake.

    If `sending_run` is itself a wake, the new wake extends that run's chain. Any other sender ends the session's chain.
    """
    rows = select(runs.c.created_at, _chain.length, _chain.since)
    rows = rows.outerjoin_from(runs, wake_chains, _chain.session_id == runs.c.session_id)
    sender = (
        sending_run
        and connection.execute(rows.where(runs.c.id == sending_run, runs.c.kind == RunKind.WAKE.value)).first()
    )
    connection.execute(delete(wake_chains).filter_by(session_id=session_id))
    if sender:
        chain = {"length": (sender.length or 1) + 1, "since": sender.since or sender.created_at}
        connection.execute(insert(wake_chains).values(session_id=session_id, at=now(), **chain))


def read_wake_chains(connection: Connection, workspace_id: WorkspaceId | None, after: datetime) -> list[WakeChain]:
    """Return the chains with a recent wake, unless that wake's session is paused or closed."""
    rows = select(wake_chains, sessions.c.held, sessions.c.state, sessions.c.workspace_id)
    rows = rows.add_columns(
        select(workspaces.c.name).where(workspaces.c.id == sessions.c.workspace_id).label("workspace")
    )
    recent = rows.join(sessions, sessions.c.id == _chain.session_id).where(_chain.at > after)
    chains = defaultdict(list)
    for row in connection.execute(recent.order_by(_chain.at.desc())):
        if workspace_id in (None, row.workspace_id):
            chains[row.workspace, row.since].append(row)
    return [
        WakeChain(
            workspace=workspace,
            sessions=sorted(each.session_id for each in members),
            length=max(each.length for each in members),
            since=since,
        )
        for (workspace, since), members in chains.items()
        if not members[0].held and members[0].state == SessionState.OPEN
    ]

"""Map each session key to the latest session that has had it.

A *session key* is a caller's own name for a session. It is free once that session is no longer open, so closing a
session needs no write here.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from sqlalchemy import Select, delete, func, select, update

from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.schema.runs import idempotency_keys, runs, session_keys, sessions, worker_commands, workspaces
from oah.core.model.ids import SessionId, WorkspaceId


def select_latest(workspace_id: WorkspaceId | None, key: str) -> Select[str]:
    """Select the ID of the latest session that has had `key`. A `workspace_id` of None searches every workspace."""
    scope = select(workspaces.c.id) if workspace_id is None else [workspace_id]
    return select(session_keys.c.session_id).where(session_keys.c.workspace_id.in_(scope), session_keys.c.key == key)


def select_submitted(workspace_id: WorkspaceId, idempotency_key: str) -> Select[str]:
    """Select the ID of the session in which a request with this idempotency key has created or steered a run."""
    request = (
        select(idempotency_keys.c.run_id).filter_by(workspace_id=workspace_id, key=idempotency_key).scalar_subquery()
    )
    steered = select(worker_commands.c.run_id).where(worker_commands.c.request_id == request).scalar_subquery()
    return select(runs.c.session_id).where(runs.c.id == func.coalesce(steered, request))


@contextmanager
def locked_key(transaction: Transaction, workspace_id: WorkspaceId, key: str) -> Iterator[SessionId | None]:
    """Lock a session key until the transaction ends, and yield the ID of its open session, or None.

    To avoid deadlocks, the caller must not lock an existing session afterwards.
    """
    connection = transaction.connection
    locking = select_latest(workspace_id, key).with_for_update()
    while (row := connection.execute(locking).first()) is None:  # Retention can delete the row in between.
        transaction.insert_or_ignore(session_keys, workspace_id=workspace_id, key=key)
    yield connection.scalar(select(sessions.c.id).filter_by(id=row.session_id, state="open"))
    if row.session_id is None:
        connection.execute(delete(session_keys).filter_by(workspace_id=workspace_id, key=key, session_id=None))


def assign_key(transaction: Transaction, workspace_id: WorkspaceId, key: str, session_id: SessionId) -> None:
    """Give a locked key to a session."""
    assignment = update(session_keys).filter_by(workspace_id=workspace_id, key=key).values(session_id=session_id)
    transaction.connection.execute(assignment)
    transaction.connection.execute(update(sessions).filter_by(id=session_id).values(caller_key=key))

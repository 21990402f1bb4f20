"""Map each session key to the latest session that has had it.

A *session key* is a caller's own name for a session. It is free once that session is no longer open, so closing a
session needs no write here.
"""

from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

from sqlalchemy import Connection, Select, delete, func, select, update

from oah.adapters.sql.db.documents import Document
from oah.adapters.sql.db.rows import decode_description
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.schema.runs import idempotency_keys, runs, session_keys, sessions, worker_commands, workspaces
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.sessions.session import Description
from oah.core.model.stored import Shape
from oah.core.options import MOVED_FROM

_DESCRIPTION = Document(session_keys.c.description, Shape({"title", "labels"}))


def select_latest(workspace_id: WorkspaceId | None, key: str) -> Select[str]:
    """Select the ID of the latest session that has had `key`. A `workspace_id` of None searches every workspace."""
    scope = select(workspaces.c.id) if workspace_id is None else [workspace_id]
    return select(session_keys.c.session_id).where(session_keys.c.workspace_id.in_(scope), session_keys.c.key == key)


def find_submitted_run(connection: Connection, workspace_id: WorkspaceId, idempotency_key: str) -> RunId | None:
    """Return the run that a request with this idempotency key has created or steered."""
    run = connection.execute(_select_submitted_run(workspace_id, idempotency_key)).first()
    return None if run is None else RunId(run.id)


def find_submitted(connection: Connection, workspace_id: WorkspaceId, idempotency_key: str) -> SessionId | None:
    """Return the session to which a request with this idempotency key went. A rewind may have moved its run since."""
    run = connection.execute(_select_submitted_run(workspace_id, idempotency_key)).first()
    if run is None:
        return None
    first = decode_description(run.options).get(MOVED_FROM)
    return SessionId((first and connection.scalar(select(sessions.c.id).filter_by(id=str(first)))) or run.session_id)


def _select_submitted_run(workspace_id: WorkspaceId, idempotency_key: str) -> Select[Any, Any, Any]:
    request = (
        select(idempotency_keys.c.run_id).filter_by(workspace_id=workspace_id, key=idempotency_key).scalar_subquery()
    )
    steered = select(worker_commands.c.run_id).where(worker_commands.c.request_id == request).scalar_subquery()
    return select(runs.c.session_id, runs.c.options, runs.c.id).where(runs.c.id == func.coalesce(steered, request))


@contextmanager
def locked_key(transaction: Transaction, workspace_id: WorkspaceId, key: str) -> Generator[SessionId | None]:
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


def read_description(connection: Connection, workspace_id: WorkspaceId, key: str) -> Description | None:
    """Return the title and labels that the key's requests have named, or None if they are unknown."""
    query = select(session_keys.c.description).filter_by(workspace_id=workspace_id, key=key)
    stored = decode_description(connection.scalar(query))
    return Description(stored.get("title"), stored["labels"]) if isinstance(stored.get("labels"), dict) else None


def write_description(connection: Connection, workspace_id: WorkspaceId, key: str, description: Description) -> None:
    """Record the title and labels that the key's requests have named."""
    identity = {"workspace_id": workspace_id, "key": key}
    stored = _DESCRIPTION.over_row(connection, identity, {"title": description.title, "labels": {**description.labels}})
    connection.execute(update(session_keys).filter_by(**identity).values(description=stored))

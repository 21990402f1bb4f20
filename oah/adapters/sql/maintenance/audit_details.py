"""Remove a conversation's details, such as a note or a reason, from the audit log.

An entry names only its subject, and outlives it. When retention deletes a run or a session, their entries therefore get
the name of the conversation: the session's ID, or a digest of its key.
"""

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Any

from sqlalchemy import ColumnElement, Connection, Row, select, update

from oah.adapters.sql.schema.maintenance import audit
from oah.adapters.sql.schema.runs import runs, sessions

SESSION_NAMES = (sessions.c.id, sessions.c.workspace_id, sessions.c.caller_key)
"""The columns from which a conversation's name is built."""


def link_run_entries(connection: Connection, run_ids: Sequence[str]) -> None:
    """Link the entries of runs that are about to be deleted to their conversations."""
    audited = connection.scalars(select(audit.c.subject).where(audit.c.subject.in_(run_ids))).all()
    if audited:
        owners = select(runs.c.id.label("run_id"), *SESSION_NAMES).join_from(runs, sessions)
        rows = connection.execute(owners.where(runs.c.id.in_(audited))).all()
        _link(connection, ((row.run_id, _name_conversation(row)) for row in rows))


def link_session_entries(connection: Connection, deleted: Iterable[Row[Any]]) -> None:
    """Link the entries of deleted sessions to their keys. Each row has the columns in `SESSION_NAMES`."""
    _link(connection, ((row.id, _name_conversation(row)) for row in deleted if row.caller_key is not None))


def clear_details(connection: Connection, subjects: Sequence[str]) -> None:
    """Remove the details of these subjects' entries. The time, the actor and the action stay."""
    _clear(connection, audit.c.subject.in_(subjects))


def clear_linked_details(connection: Connection, session_id: str) -> None:
    """Do the same for the runs and the earlier sessions of a session's conversation that retention has deleted."""
    session = connection.execute(select(*SESSION_NAMES).where(sessions.c.id == session_id)).one()
    _clear(connection, audit.c.conversation == _name_conversation(session))


def _name_conversation(session: Any) -> str:
    if session.caller_key is None:
        return str(session.id)
    return hashlib.sha256(f"{session.workspace_id}/{session.caller_key}".encode()).hexdigest()


def _link(connection: Connection, pairs: Iterable[tuple[str, str]]) -> None:
    subjects = defaultdict(list)
    for subject, conversation in pairs:
        subjects[conversation].append(subject)
    for conversation, own in subjects.items():
        connection.execute(update(audit).where(audit.c.subject.in_(own)).values(conversation=conversation))


def _clear(connection: Connection, matches: ColumnElement[bool]) -> None:
    statement = update(audit).where(matches, audit.c.action != "session.erased")
    connection.execute(statement.values(data={}, conversation=None))

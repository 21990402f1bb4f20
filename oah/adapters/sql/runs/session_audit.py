"""Record changes of a session's state and access in the audit log."""

from collections.abc import Mapping
from typing import Any

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.db.rows import SESSION_COLUMNS
from oah.adapters.sql.db.transaction import Transaction
from oah.core.model.ids import SessionId
from oah.core.model.sessions.session import SessionState

SETTINGS_CHANGED = "session.changed"
WORKSPACE_INDEX = SESSION_COLUMNS.index("workspace_id")
_STATE_INDEX = SESSION_COLUMNS.index("state")


def audit_session(
    transaction: Transaction, session_id: SessionId, action: str, *, by: str, data: Mapping[str, Any] | None = None
) -> None:
    """Record an action on a locked session."""
    details = {**(data or {}), "workspace_id": transaction.sessions[session_id][WORKSPACE_INDEX]}
    write_audit_entries(transaction.connection, [build_audit_entry(by, action, session_id, details)])


def audit_settings(transaction: Transaction, session_id: SessionId, changes: Mapping[str, Any], *, by: str) -> None:
    """Record the old and the new values of a locked session's settings."""
    details = {**changes, "workspace_id": transaction.sessions[session_id][WORKSPACE_INDEX]}
    entry = build_audit_entry(by, SETTINGS_CHANGED, session_id, details)
    write_audit_entries(transaction.connection, [{**entry, "tracks_runs": True}])


def was_open(transaction: Transaction, session_id: SessionId) -> bool:
    """Return whether a session was open when the transaction locked it."""
    return bool(transaction.sessions[session_id][_STATE_INDEX] == SessionState.OPEN)

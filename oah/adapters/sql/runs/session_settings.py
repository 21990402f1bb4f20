"""Change the settings of a locked session, and record each change in the audit log."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from sqlalchemy import null, select, update

from oah.adapters.sql.db.rows import session_from_row
from oah.adapters.sql.db.transaction import Transaction
from oah.adapters.sql.runs.session_audit import audit_session
from oah.adapters.sql.schema.runs import runs, sessions
from oah.core.model.ids import SessionId
from oah.core.options import PENDING_SETTINGS
from oah.core.policy.sessions.settings import apply_columns, describe_for_audit, list_undone_settings
from oah.errors import Conflict
from oah.ports.store.types import RunFence


def change_settings(
    transaction: Transaction, session_id: SessionId, columns: Mapping[str, Any], *, is_busy: bool, by: str
) -> None:
    """Change a locked session's settings, and audit the change.

    `options` is merged, and `env` is replaced. Raises `Conflict` (`session_busy`) if that would change a busy session.
    """
    before = session_from_row(transaction.sessions[session_id])
    after = apply_columns(before, columns)
    old, new = ({**each.options, "env": each.env} for each in (before, after))
    changed = [name for name in old | new if old.get(name) != new.get(name)]
    if not changed:
        return
    if is_busy:
        raise Conflict(
            f"session {session_id} has an active run, which would keep its {' and '.join(changed)}",
            code="session_busy",
            hint="wait for the run, or cancel it",
        )
    data = {
        name: {"from": describe_for_audit(name, old.get(name)), "to": describe_for_audit(name, new.get(name))}
        for name in changed
    }
    audit_session(transaction, session_id, "session.changed", by=by, data=data)
    values = {"env": dict(after.env), "options": dict(after.options) or null()}
    transaction.connection.execute(update(sessions).filter_by(id=session_id).values(**values))


def require_lasting_change(transaction: Transaction, session_id: SessionId, columns: Mapping[str, Any]) -> None:
    """Raise `Conflict` (`session_busy`) if a queued run would undo the change of settings in `columns`.

    A run can carry settings of its own, which replace the session's when that run starts.
    """
    changed = apply_columns(session_from_row(transaction.sessions[session_id]), columns)
    queued = select(runs.c.id, runs.c.options).filter_by(session_id=session_id, status="queued")
    for run in transaction.connection.execute(queued.where(runs.c.options.is_not(None))).all():
        pending = (run.options or {}).get(PENDING_SETTINGS)
        if pending and (undone := list_undone_settings(changed, columns, pending)):
            raise Conflict(
                f"the queued run {run.id} has its own settings, and would change {' and '.join(undone)} again",
                code="session_busy",
                hint="wait for that run, or cancel it",
            )


def apply_pending_settings(transaction: Transaction, fence: RunFence) -> bool:
    """Move the settings that an active run carries to its session. Return False if the attempt is fenced out."""
    attempt = select(runs.c.options, runs.c.actor).filter_by(
        id=fence.run_id, attempt=fence.attempt, claim_token=fence.token, status="running"
    )
    row = transaction.connection.execute(attempt).first()
    if row is None:
        return False
    options = dict(row.options or {})
    if (columns := options.pop(PENDING_SETTINGS, None)) is not None:
        change_settings(transaction, fence.session_id, columns, is_busy=False, by=row.actor or "system")
        transaction.connection.execute(update(runs).filter_by(id=fence.run_id).values(options=options or null()))
    return True

"""Record write access to session terminals as session events and audit entries."""

from oah.adapters.sql.audit_log import build_audit_entry, write_audit_entries
from oah.adapters.sql.db.transaction import Repository
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.core.model.runs.event import EventType
from oah.ports.attach import WriterEvent


class TerminalAuditRepository(Repository):
    """Repository for the terminal access audit trail."""

    def record_writer_event(
        self,
        session_id: SessionId,
        note: WriterEvent,
        *,
        by: str,
        workspace_id: WorkspaceId,
        run_id: RunId | None,
        attempt: int,
        before: str | None = None,
    ) -> int:
        """Record a change of terminal writer and return the event number, or 0 if the session no longer exists."""
        data = {"by": by} if before is None else {"by": by, "before": before}
        with self._transaction([session_id]) as transaction:
            if session_id not in transaction.sessions:
                return 0  # deleted by retention
            audit_data = {**data, "workspace_id": workspace_id, "run_id": run_id, "attempt": attempt}
            write_audit_entries(transaction.connection, [build_audit_entry(by, note.value, session_id, audit_data)])
            kind = EventType(note.value)
            return transaction.append_event(session_id, kind, run_id=run_id, attempt=attempt, data=data)

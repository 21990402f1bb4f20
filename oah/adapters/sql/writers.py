"""Who typed into a session's terminal, as events of the session and as rows of the audit."""

from __future__ import annotations

from oah.adapters.sql.aggregate import Repository
from oah.adapters.sql.audits import build_audit_entry, write_audit_entries
from oah.core.model.event import EventType
from oah.core.model.ids import RunId, SessionId, WorkspaceId
from oah.ports.viewing import WriterEvent


class TerminalAuditRepository(Repository):
    """See ports.viewing.WriterStore."""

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
        """Under the session's lock."""
        data = {"by": by} if before is None else {"by": by, "before": before}
        with self._transaction([session_id]) as transaction:
            if session_id not in transaction.sessions:
                return 0  # retention took it
            audit_data = {**data, "workspace_id": workspace_id, "run_id": run_id, "attempt": attempt}
            write_audit_entries(transaction.connection, [build_audit_entry(by, note.value, session_id, audit_data)])
            kind = EventType(note.value)
            return transaction.append_event(session_id, kind, run_id=run_id, attempt=attempt, data=data)

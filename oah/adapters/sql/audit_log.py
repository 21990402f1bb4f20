"""Write and query the audit log."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from sqlalchemy import ColumnElement, Connection, false, insert, select

from oah.adapters.sql.actor_filter import match_actor
from oah.adapters.sql.columns import is_worker, now
from oah.adapters.sql.db.decoding import row_decoder
from oah.adapters.sql.db.pagination import MAX_PAGE_SIZE
from oah.adapters.sql.db.rows import decode_description
from oah.adapters.sql.db.transaction import Repository
from oah.adapters.sql.schema.maintenance import audit
from oah.core.model.ids import WorkspaceId
from oah.errors import InvalidRequest
from oah.ports.store.access.audit import AuditFilter, AuditRow
from oah.ports.store.protocol import Page


def build_audit_entry(by: str, action: str, subject: str, data: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """Build an audit row.

    Its workspace is taken from `data["workspace_id"]` and is None for deployment-wide actions.
    """
    rest = dict(data or {})
    workspace_id = rest.pop("workspace_id", None)
    return {"actor": by, "action": action, "subject": subject, "workspace_id": workspace_id, "data": rest}


def write_audit_entries(connection: Connection, rows: Sequence[Mapping[str, Any]]) -> None:
    """Insert rows from `build_audit_entry` in the transaction of the audited action."""
    if rows:
        connection.execute(insert(audit).values(at=now()), list(rows))


_FULL_ID = re.compile(r"[a-z]+_[0-9a-z]{26}")
_SHORT_ID = re.compile(r"[0-9a-z]{8,26}")


class AuditRepository(Repository):
    """Repository for the audit log. Implements `AuditStore`, which documents the methods."""

    def list_audit_entries(self, where: AuditFilter) -> Page[AuditRow]:
        if where.limit < 1:
            raise InvalidRequest("limit must be at least 1")
        limit = min(where.limit, MAX_PAGE_SIZE)
        statement = select(audit)
        if where.cursor is not None:
            if not (where.cursor.isascii() and where.cursor.isdigit() and len(where.cursor) < 19):
                raise InvalidRequest("invalid pagination cursor", hint="use next_cursor from the previous page")
            statement = statement.where(audit.c.id < int(where.cursor))
        with self._database.read() as connection:
            statement = statement.where(*_list_conditions(connection, where))
            rows = connection.execute(statement.order_by(audit.c.id.desc()).limit(limit + 1)).all()
        return Page(tuple(map(_entry_from_row, rows[:limit])), str(rows[limit - 1].id) if len(rows) > limit else None)

    def record_action(self, by: str, action: str, subject: str, data: Mapping[str, Any]) -> None:
        # The entry has its own transaction.
        with self._database.write() as connection:
            write_audit_entries(connection, [build_audit_entry(by, action, subject, data)])


@row_decoder
def _entry_from_row(row: Any) -> AuditRow:
    return AuditRow(
        id=row.id,
        at=row.at,
        actor=row.actor,
        action=row.action,
        subject=row.subject,
        workspace_id=None if row.workspace_id is None else WorkspaceId(row.workspace_id),
        data=decode_description(row.data),
    )


def _list_conditions(connection: Connection, where: AuditFilter) -> Iterator[ColumnElement[bool]]:
    if where.workspace_id is not None:
        yield audit.c.workspace_id == where.workspace_id
    if where.actor is not None:
        yield match_actor(connection, audit.c.actor, where.actor)
    if where.subject is not None:
        yield _match_subject(where.subject)
    if where.action is not None:
        is_prefix = where.action.endswith(".")
        yield audit.c.action.startswith(where.action, autoescape=True) if is_prefix else audit.c.action == where.action
    if where.since is not None:
        yield audit.c.at >= where.since


def _match_subject(text: str) -> ColumnElement[bool]:
    """Match a subject in full, or as tables show it: the end of an ID, or a worker's name."""
    if _FULL_ID.fullmatch(text):
        return audit.c.subject == text
    is_short_id = _SHORT_ID.fullmatch(text) is not None
    return is_worker(audit.c.subject, text) | (audit.c.subject.endswith(text) if is_short_id else false())

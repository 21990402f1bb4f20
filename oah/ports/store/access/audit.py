"""Append-only audit log. Each entry is written in the same transaction as the action it records."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Protocol

from oah.core.model.ids import WorkspaceId
from oah.ports.store.types import Page


@dataclass(frozen=True, slots=True)
class AuditRow:
    """An audit log entry.

    `actor` is a name like `person:<name>` or `key:<id>`. `workspace_id` is None for deployment-wide actions.
    """

    id: int
    at: datetime
    actor: str
    action: str
    subject: str
    workspace_id: WorkspaceId | None = None
    data: Mapping[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class AuditFilter:
    """Filter for audit entries.

    A `workspace_id` of None matches all workspaces. `action` is an exact name or a prefix: `run.` matches
    `run.requeued`.
    """

    workspace_id: WorkspaceId | None = None
    actor: str | None = None
    action: str | None = None
    subject: str | None = None
    since: datetime | None = None
    cursor: str | None = None
    limit: int = 100


class AuditStore(Protocol):
    """Records and lists the entries of the audit log."""

    def list_audit_entries(self, where: AuditFilter) -> Page[AuditRow]:
        """List entries, newest first. Raises InvalidRequest for an invalid cursor."""
        ...

    def record_action(self, by: str, action: str, subject: str, data: Mapping[str, Any]) -> None:
        """Record a deployment-wide operator action that no other table records."""
        ...

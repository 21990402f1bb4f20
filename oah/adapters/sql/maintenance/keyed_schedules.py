"""Find the schedules that an erasure of a session key must delete."""

from collections.abc import Collection, Mapping
from typing import Any

from sqlalchemy import Connection, select

from oah.adapters.sql.db.rows import decode_description
from oah.adapters.sql.schema.fleet import schedules
from oah.core.model.ids import WorkspaceId

STORED_KEY = "require_key"
"""The stored name of a session key. An earlier release refuses the firing, instead of starting a new conversation."""


def list_keyed_schedules(
    connection: Connection, workspace_id: WorkspaceId, keys: Collection[str], labels: Mapping[str, str] | None
) -> list[str]:
    """Return the IDs of the schedules that name any of these session keys, or give a key's session all `labels`."""

    def matches(fields: Any) -> bool:
        if not isinstance(fields, dict) or not isinstance(fields.get(STORED_KEY), str):
            return False
        own = fields.get("labels")
        return fields[STORED_KEY] in keys or bool(labels and isinstance(own, dict) and labels.items() <= own.items())

    rows = connection.execute(select(schedules.c.id, schedules.c.template).filter_by(workspace_id=workspace_id))
    return [row.id for row in rows if matches(decode_description(row.template).get("session"))]

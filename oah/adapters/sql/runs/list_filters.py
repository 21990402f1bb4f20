"""Translate the filters of the session and run lists to SQL conditions."""

from __future__ import annotations

from sqlalchemy import ColumnElement, Connection, Table, exists, func

from oah.adapters.sql.schema.runs import sessions
from oah.ports.store.types import ListFilter


def list_conditions(connection: Connection, table: Table, where: ListFilter) -> list[ColumnElement[bool]]:
    """Build the conditions for `sessions` or `runs`. A run has the agent and labels of its session."""
    conditions = [_has_label(connection, key, value) for key, value in where.labels]
    if where.agent is not None:
        conditions.append(sessions.c.agent == where.agent)
    if conditions and table is not sessions:
        conditions = [exists().where(sessions.c.id == table.c.session_id, *conditions)]
    if where.since is not None:
        conditions.append(table.c.created_at >= where.since)
    if where.until is not None:
        conditions.append(table.c.created_at < where.until)
    return conditions


def _has_label(connection: Connection, key: str, value: str | None) -> ColumnElement[bool]:
    # A JSON path would be shorter, but SQLite's paths cannot express every key.
    expand = func.jsonb_each_text if connection.dialect.name == "postgresql" else func.json_each
    label = expand(sessions.c.labels).table_valued("key", "value")
    found = exists().select_from(label).where(label.c.key == key)
    return found if value is None else found.where(label.c.value == value)

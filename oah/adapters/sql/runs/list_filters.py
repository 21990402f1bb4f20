"""Translate the filters of the session and run lists to SQL conditions."""

from __future__ import annotations

from sqlalchemy import ColumnElement, Connection, Table, exists, func, or_, select

from oah.adapters.sql.schema.runs import runs, sessions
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
    if where.search:
        conditions.append(_contains(connection, table, where.search))
    return conditions


def _contains(connection: Connection, table: Table, search: str) -> ColumnElement[bool]:
    """Match a session also by its runs, and a run also by its session. Each table is read once."""
    in_run = _has_text(connection, runs.c.id, runs.c.input, search)
    in_session = _has_text(connection, sessions.c.id, sessions.c.title, search)
    if table is sessions:
        return in_session | sessions.c.id.in_(select(runs.c.session_id).where(in_run).correlate(None))
    return in_run | runs.c.session_id.in_(select(sessions.c.id).where(in_session).correlate(None))


def _has_text(
    connection: Connection, key: ColumnElement[str], text: ColumnElement[str], search: str
) -> ColumnElement[bool]:
    lowered = search.lower()
    if connection.dialect.name == "postgresql" and search.isascii():
        # This is about four times as fast as ILIKE. The C collation folds only ASCII letters.
        return or_(*(func.strpos(each, lowered) > 0 for each in (func.lower(text.collate("C")), key)))
    return text.icontains(search, autoescape=True) | key.contains(lowered, autoescape=True)


def _has_label(connection: Connection, key: str, value: str | None) -> ColumnElement[bool]:
    # A JSON path would be shorter, but SQLite's paths cannot express every key.
    expand = func.jsonb_each_text if connection.dialect.name == "postgresql" else func.json_each
    label = expand(sessions.c.labels).table_valued("key", "value")
    found = exists().select_from(label).where(label.c.key == key)
    return found if value is None else found.where(label.c.value == value)

"""Store the names of the secrets that a session has had, and recover them from the records of its earlier settings."""

from __future__ import annotations

from collections import defaultdict
from typing import Any

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Json

revision = "0036"
down_revision = "0035"
branch_labels = None
depends_on = None

_sessions = sa.table("sessions", sa.column("id"), sa.column("home", Json), sa.column("former_secrets", Json))
_copies = sa.table("run_settings", sa.column("session_id"), sa.column("settings", Json))
_audit = sa.table("audit", sa.column("action"), sa.column("subject"), sa.column("data", Json))


def upgrade() -> None:
    """Add a column, which the previous release ignores."""
    op.add_column("sessions", sa.Column("former_secrets", Json, nullable=True))
    connection = op.get_bind()
    names = _find_names(connection)
    if names:
        _pass_to_forks(connection, names)
        statement = _sessions.update().where(_sessions.c.id == sa.bindparam("session"))
        connection.execute(statement, [{"session": each, "former_secrets": sorted(names[each])} for each in names])


def _find_names(connection: sa.Connection) -> dict[str, set[str]]:
    """Return the names by session. The audit log has only a variable's name, which is usually that of its secret."""
    names: dict[str, set[str]] = defaultdict(set)
    for session_id, settings in connection.execute(sa.select(_copies)):
        for value in _field(settings, "env", dict).values():
            if secret := _field(value, "secret", str):
                names[session_id].add(secret)
    changes = sa.select(_audit.c.subject, _audit.c.data).where(_audit.c.action == "session.changed")
    for session_id, data in connection.execute(changes):
        env = _field(data, "env", dict)
        if removed := set(_field(env, "from", list)).difference(_field(env, "to", list)):
            names[session_id] |= removed
    return names


def _pass_to_forks(connection: sa.Connection, names: dict[str, set[str]]) -> None:
    """Give each fork the names of its source. A source has the lower ID, so forks of forks get them too."""
    has_source = sa.cast(_sessions.c.home, sa.Text).contains('"forked_from"')
    forks = sa.select(_sessions.c.id, _sessions.c.home).where(has_source).order_by(_sessions.c.id)
    for session_id, home in connection.execute(forks).all():
        if inherited := names.get(_field(home, "forked_from", str)):
            names[session_id] |= inherited


def _field(document: Any, name: str, kind: type) -> Any:
    """Return a field of a stored document, or an empty value if it is missing or damaged."""
    value = document.get(name) if isinstance(document, dict) else None
    return value if isinstance(value, kind) else kind()

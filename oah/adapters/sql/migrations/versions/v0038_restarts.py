"""Let an erasure on SQLite find the forks that restart a session's runs."""

from __future__ import annotations

from alembic import op

revision = "0038"
down_revision = "0037"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """PostgreSQL gets this index while OAH runs, so that building it blocks no writes."""
    if op.get_context().dialect.name == "sqlite":
        op.execute(
            """CREATE INDEX ix_sessions_restart_of
        ON sessions (CASE WHEN json_valid(options) THEN json_extract(options, '$.restart_of') END)
        WHERE options LIKE '%"restart_of"%'"""
        )

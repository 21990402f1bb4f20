"""Record the actors of sessions, runs and usage, and the people behind keys."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Timestamp

revision = "0019"
down_revision = "0018"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add nullable columns and new tables, which earlier releases ignore."""
    has_actor = sa.text("actor IS NOT NULL")
    op.add_column("sessions", sa.Column("actor", sa.Text, nullable=True))
    op.create_index(
        "ix_sessions_actor",
        "sessions",
        ["actor", "workspace_id", "created_at"],
        postgresql_where=has_actor,
        sqlite_where=has_actor,
    )
    op.add_column("runs", sa.Column("actor", sa.Text, nullable=True))
    op.add_column("api_keys", sa.Column("person", sa.Text, nullable=True))
    op.add_column("api_keys", sa.Column("sign_in", sa.Text, nullable=True))
    op.create_table(
        "actor_usage",
        sa.Column("workspace_id", sa.Text, primary_key=True),
        sa.Column("day", sa.Date, primary_key=True),
        sa.Column("agent", sa.Text, primary_key=True),
        sa.Column("actor", sa.Text, primary_key=True),
        sa.Column("input_tokens", sa.BigInteger),
        sa.Column("output_tokens", sa.BigInteger),
        sa.Column("cached_tokens", sa.BigInteger),
        sa.Column("cost_usd", sa.Double),
        sa.Column("unpriced_tokens", sa.BigInteger),
    )
    op.create_table(
        "terminal_logins",
        sa.Column("code", sa.Text, primary_key=True),
        sa.Column("key_digest", sa.Text, nullable=False),
        sa.Column("expires_at", Timestamp, nullable=False),
    )

"""Let a caller's key name a session."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0026"
down_revision = "0025"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add a column and a table, which an earlier release ignores."""
    op.add_column("sessions", sa.Column("caller_key", sa.Text))
    op.create_table(
        "session_keys",
        sa.Column("workspace_id", sa.Text, primary_key=True),
        sa.Column("key", sa.Text, primary_key=True),
        sa.Column("session_id", sa.Text, sa.ForeignKey("sessions.id", ondelete="CASCADE")),
    )
    op.create_index("ix_session_keys_session_id", "session_keys", ["session_id"])

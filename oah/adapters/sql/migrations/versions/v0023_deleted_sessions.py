"""Remember the sessions that retention has deleted."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Timestamp

revision = "0023"
down_revision = "0022"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add the table, which an earlier release ignores."""
    op.create_table(
        "deleted_sessions",
        sa.Column("id", sa.Text, primary_key=True),
        sa.Column("at", Timestamp, nullable=False),
    )
    op.create_index("ix_deleted_sessions_at", "deleted_sessions", ["at"])

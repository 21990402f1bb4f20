"""Keep the settings of earlier runs when a request changes those of their session."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Json

revision = "0030"
down_revision = "0029"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add a table and a column, which an earlier release ignores."""
    op.create_table(
        "run_settings",
        sa.Column("session_id", sa.Text, sa.ForeignKey("sessions.id", ondelete="CASCADE"), primary_key=True),
        sa.Column("version", sa.Integer, primary_key=True),
        sa.Column("settings", Json, nullable=False),
    )
    op.add_column("runs", sa.Column("settings_version", sa.Integer, nullable=True))

"""Record the storage formats that a deployment writes, and a summary of each open session's deleted runs."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Timestamp

revision = "0020"
down_revision = "0019"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add the tables."""
    op.create_table("storage_formats", sa.Column("name", sa.Text, primary_key=True))
    op.create_table(
        "session_activity",
        sa.Column("session_id", sa.Text, sa.ForeignKey("sessions.id", ondelete="CASCADE"), primary_key=True),
        sa.Column("last_at", Timestamp, nullable=False),
        sa.Column("snapshot", sa.Text),
        sa.Column("secured_change", sa.Text),
    )

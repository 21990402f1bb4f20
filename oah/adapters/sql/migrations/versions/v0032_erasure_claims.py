"""Record what an erasure has left, and until when one process works on it."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Json, Timestamp

revision = "0032"
down_revision = "0031"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add three columns, which an earlier release ignores."""
    op.add_column("erasures", sa.Column("kept_sessions", Json, nullable=True))
    op.add_column("erasures", sa.Column("claimed_until", Timestamp, nullable=True))
    op.add_column("erasures", sa.Column("warning", sa.Text, nullable=True))

"""Keep totals of finished runs and of usage for the leader's metrics."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Timestamp

revision = "0027"
down_revision = "0026"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add four empty tables, which an earlier release ignores."""
    op.create_table(
        "totals_cursor",
        sa.Column("id", sa.Integer, primary_key=True, autoincrement=False),
        sa.Column("runs_until", Timestamp(), nullable=False),
        sa.Column("usage_before", sa.Date, nullable=False),
    )
    op.create_table(
        "pool_totals",
        sa.Column("pool", sa.Text, primary_key=True),
        sa.Column("name", sa.Text, primary_key=True),
        sa.Column("amount", sa.Double, nullable=False),
    )
    op.create_table(
        "usage_totals",
        sa.Column("workspace_id", sa.Text, primary_key=True),
        sa.Column("agent", sa.Text, primary_key=True),
        sa.Column("input_tokens", sa.BigInteger),
        sa.Column("output_tokens", sa.BigInteger),
        sa.Column("cached_tokens", sa.BigInteger),
        sa.Column("cost_usd", sa.Double),
    )
    op.create_table(
        "uncounted_endings",
        sa.Column("ended_at", Timestamp(), primary_key=True),
        sa.Column("run_id", sa.Text, primary_key=True),
        sa.Column("pool", sa.Text, nullable=False),
        sa.Column("status", sa.Text, nullable=False),
        sa.Column("error_code", sa.Text),
        sa.Column("is_quarantined", sa.Boolean, nullable=False),
        sa.Column("has_lost_files", sa.Boolean, nullable=False),
        sa.Column("wait_seconds", sa.Double),
    )

"""Add run reports, usage totals, budgets and pending uploads."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Json, Timestamp

revision = "0007"
down_revision = "0006"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add four columns and three tables. No existing row is rewritten."""
    op.add_column("sessions", sa.Column("usage", Json))
    op.add_column("sessions", sa.Column("has_uploads", sa.Boolean, nullable=False, server_default=sa.text("false")))
    op.add_column("runs", sa.Column("report", Json))
    op.add_column("run_steps", sa.Column("call_id", sa.Text))
    op.create_table(
        "workspace_usage",
        sa.Column("workspace_id", sa.Text, primary_key=True),
        sa.Column("day", sa.Date, primary_key=True),
        sa.Column("agent", sa.Text, primary_key=True),
        sa.Column("input_tokens", sa.BigInteger),
        sa.Column("output_tokens", sa.BigInteger),
        sa.Column("cached_tokens", sa.BigInteger),
        sa.Column("cost_usd", sa.Double),
    )
    op.create_table(
        "budgets",
        sa.Column("workspace_id", sa.Text, primary_key=True),
        sa.Column("period", sa.Text, nullable=False),
        sa.Column("max_tokens", sa.BigInteger),
        sa.Column("max_cost_usd", sa.Double),
        sa.Column("exhausted_until", Timestamp),
    )
    op.create_index("ix_budgets_exhausted_until", "budgets", ["exhausted_until"])
    op.create_table(
        "session_uploads",
        sa.Column("session_id", sa.Text, sa.ForeignKey("sessions.id", ondelete="CASCADE"), primary_key=True),
        sa.Column("path", sa.Text, primary_key=True),
        sa.Column("upload_id", sa.Text, nullable=False),
        sa.Column("written_to", sa.Text),
        sa.Column("executable", sa.Boolean, nullable=False),
        sa.Column("content", sa.LargeBinary, nullable=False),
    )

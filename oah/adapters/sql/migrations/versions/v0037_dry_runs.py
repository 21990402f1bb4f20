"""Store the items that a dry run has listed, and the number of sessions that a confirmed erasure has left."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Timestamp

revision = "0037"
down_revision = "0036"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add two tables and a column, which the previous release ignores."""
    op.create_table(
        "dry_runs",
        sa.Column("id", sa.Text, nullable=False),
        sa.Column("action", sa.Text, nullable=False),
        sa.Column("workspace_id", sa.Text, nullable=True),
        sa.Column("created_at", Timestamp, nullable=False),
        sa.PrimaryKeyConstraint("id", name="pk_dry_runs"),
    )
    op.create_index("ix_dry_runs_created_at", "dry_runs", ["created_at"])
    op.create_table(
        "dry_run_items",
        sa.Column("dry_run_id", sa.Text, nullable=False),
        sa.Column("subject", sa.Text, nullable=False),
        sa.Column("position", sa.BigInteger, nullable=True),
        sa.PrimaryKeyConstraint("dry_run_id", "subject", name="pk_dry_run_items"),
        sa.ForeignKeyConstraint(
            ["dry_run_id"], ["dry_runs.id"], name="fk_dry_run_items_dry_run_id", ondelete="CASCADE"
        ),
    )
    op.add_column("erasures", sa.Column("unlisted", sa.Integer, nullable=True))

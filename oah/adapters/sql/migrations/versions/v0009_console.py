"""Add browser sign-ins, and indexes for listing unsuccessful runs."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Timestamp

revision = "0009"
down_revision = "0008"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Create `logins` and three partial indexes on `runs`."""
    op.create_table(
        "logins",
        sa.Column("digest", sa.Text(), nullable=False),
        sa.Column("key_id", sa.Text(), nullable=False),
        sa.Column("redeemed", sa.Boolean(), nullable=False),
        sa.Column("expires_at", Timestamp(), nullable=False),
        sa.PrimaryKeyConstraint("digest", name=op.f("pk_logins")),
    )
    for column, condition in (
        ("status", "status IN ('failed', 'cancelled', 'timed_out')"),
        ("error_code", "error_code IS NOT NULL"),
        ("recovery_state", "recovery_state IS NOT NULL"),
    ):
        op.create_index(
            f"ix_runs_list_by_{column}",
            "runs",
            ["workspace_id", column, "created_at"],
            postgresql_where=sa.text(condition),
            sqlite_where=sa.text(condition),
        )

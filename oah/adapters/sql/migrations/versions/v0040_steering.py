"""Store steering text with its run, so that a later attempt can deliver it."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Timestamp

revision = "0040"
down_revision = "0039"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add a table. The previous release deletes its rows with their runs, through the foreign key."""
    op.create_table(
        "run_steering",
        sa.Column("id", sa.Text, nullable=False),
        sa.Column("run_id", sa.Text, nullable=False),
        sa.Column("text", sa.Text, nullable=False),
        sa.Column("given_by", sa.Text, nullable=False),
        sa.Column("at", Timestamp, nullable=False),
        sa.Column("message_id", sa.Text, nullable=True),
        sa.Column("reader_run_id", sa.Text, nullable=False),
        sa.Column("reader_attempt", sa.Integer, nullable=False),
        sa.Column("read_at", Timestamp, nullable=True),
        sa.PrimaryKeyConstraint("id", name="pk_run_steering"),
        sa.ForeignKeyConstraint(["run_id"], ["runs.id"], name="fk_run_steering_run_id", ondelete="CASCADE"),
    )
    op.create_index("ix_run_steering_run_id", "run_steering", ["run_id"])
    op.create_index("ix_run_steering_reader_run_id", "run_steering", ["reader_run_id"])

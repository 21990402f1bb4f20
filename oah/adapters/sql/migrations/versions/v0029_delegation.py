"""Record leads' children, their reported results, and chains of wakes."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Timestamp

revision = "0029"
down_revision = "0028"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add three tables, which an earlier release ignores."""
    op.create_table(
        "delegations",
        sa.Column("session_id", sa.Text, sa.ForeignKey("sessions.id", ondelete="CASCADE"), primary_key=True),
        sa.Column("workspace_id", sa.Text, nullable=False),
        sa.Column("lead", sa.Text, nullable=False),
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("applied", sa.Text),
        sa.Column("closes_with_lead", sa.Boolean, nullable=False),
    )
    op.create_index("ux_delegations_name", "delegations", ["lead", "workspace_id", "name"], unique=True)
    closes = sa.text("closes_with_lead")
    op.create_index("ix_delegations_open", "delegations", ["lead"], postgresql_where=closes, sqlite_where=closes)
    op.create_table(
        "reported_runs",
        sa.Column("run_id", sa.Text, sa.ForeignKey("runs.id", ondelete="CASCADE"), primary_key=True),
        sa.Column("attempt", sa.Integer, primary_key=True),
    )
    op.create_table(
        "wake_chains",
        sa.Column("session_id", sa.Text, sa.ForeignKey("sessions.id", ondelete="CASCADE"), primary_key=True),
        sa.Column("length", sa.Integer, nullable=False),
        sa.Column("since", Timestamp, nullable=False),
        sa.Column("at", Timestamp, nullable=False),
    )
    op.create_index("ix_wake_chains_at", "wake_chains", ["at"])

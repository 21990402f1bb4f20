"""Store circuit breakers and the sessions that they delay."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Json, Timestamp

revision = "0028"
down_revision = "0027"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add two tables, which an earlier release ignores."""
    op.create_table(
        "breakers",
        sa.Column("id", sa.Text, primary_key=True),
        sa.Column("workspace_id", sa.Text, nullable=False),
        sa.Column("circuit", Json, nullable=False),
        sa.Column("code", sa.Text, nullable=False),
        sa.Column("is_general", sa.Boolean, nullable=False),
        sa.Column("follows_work", sa.Boolean, nullable=False),
        sa.Column("failures", sa.Integer, nullable=False),
        sa.Column("since", Timestamp, nullable=False),
        sa.Column("failed_at", Timestamp, nullable=False),
        sa.Column("tried_at", Timestamp, nullable=False),
        sa.Column("max_delay_us", sa.BigInteger, nullable=False),
        sa.Column("session_ids", Json, nullable=False),
        sa.Column("next_trial_at", Timestamp),
        sa.Column("interval_us", sa.BigInteger),
        sa.Column("trial_session_id", sa.Text),
    )
    op.create_index("ix_breakers_next_trial_at", "breakers", ["next_trial_at"])
    op.create_table(
        "breaker_holds",
        sa.Column("session_id", sa.Text, primary_key=True),
        sa.Column("breaker_id", sa.Text, nullable=False),
        sa.Column("arrived_at", Timestamp, nullable=False),
        sa.Column("first_held_at", Timestamp, nullable=False),
        sa.Column("held_at", Timestamp, nullable=False),
        sa.Column("held_until", Timestamp),
        sa.Column("event_seq", sa.BigInteger, nullable=False),
    )
    op.create_index("ix_breaker_holds_breaker_id", "breaker_holds", ["breaker_id", "held_until"])

"""Store watched repositories and their threads. A leader of 0.3.0 ignores both, so polling pauses while it leads."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Json, Timestamp

revision = "0018"
down_revision = "0017"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add the tables."""
    op.create_table(
        "watches",
        sa.Column("id", sa.Text, primary_key=True),
        sa.Column("workspace_id", sa.Text, nullable=False),
        sa.Column("name", sa.Text, nullable=False),
        sa.Column("project", sa.Text, nullable=False),
        sa.Column("options", Json, nullable=False),
        sa.Column("since", Timestamp, nullable=False),
        sa.Column("cursor_at", Timestamp, nullable=False),
        sa.Column("polled_at", Timestamp),
        sa.Column("woken", sa.Boolean, nullable=False),
        sa.Column("error", sa.Text),
        sa.ForeignKeyConstraint(
            ["workspace_id", "name"], ["repositories.workspace_id", "repositories.name"], ondelete="CASCADE"
        ),
    )
    op.create_index("ix_watches_repository", "watches", ["workspace_id", "name"], unique=True)
    op.create_index("ix_watches_project", "watches", ["project"], unique=True)
    op.create_table(
        "watch_threads",
        sa.Column("watch_id", sa.Text, sa.ForeignKey("watches.id", ondelete="CASCADE"), primary_key=True),
        sa.Column("kind", sa.Text, primary_key=True),
        sa.Column("number", sa.BigInteger, primary_key=True),
        sa.Column("version", sa.Integer, nullable=False),
        sa.Column("active", sa.Boolean, nullable=False),
        sa.Column("state", Json, nullable=False),
    )
    op.create_index("ix_watch_threads_active", "watch_threads", ["watch_id", "active"])

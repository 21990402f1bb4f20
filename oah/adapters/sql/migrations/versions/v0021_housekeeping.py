"""Remember the idle rule's verdicts, and index unsaved sessions and the actors of runs."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Timestamp

revision = "0021"
down_revision = "0020"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add the table and the indexes, which stay correct while an earlier release writes."""
    op.create_table(
        "idle_verdicts",
        sa.Column("session_id", sa.Text, sa.ForeignKey("sessions.id", ondelete="CASCADE"), primary_key=True),
        sa.Column("version", sa.Text, nullable=False),
        sa.Column("last_at", Timestamp, nullable=False),
        sa.Column("secured_change", sa.Text),
        sa.Column("work", sa.Text),
    )
    is_unsaved = sa.text("""state = 'open' AND CAST(home AS TEXT) LIKE '%"files_not_saved"%'""")
    op.create_index("ix_sessions_unsaved", "sessions", ["state"], postgresql_where=is_unsaved, sqlite_where=is_unsaved)
    has_actor = sa.text("actor IS NOT NULL")
    op.create_index(
        "ix_runs_actor",
        "runs",
        ["actor", "workspace_id", "created_at"],
        postgresql_where=has_actor,
        sqlite_where=has_actor,
    )

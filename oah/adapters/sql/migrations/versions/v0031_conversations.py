"""Record uploads and erasures, and let a workspace close its idle sessions."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Json, Timestamp

revision = "0031"
down_revision = "0030"
branch_labels = None
depends_on = None

_SQLITE_INDEXES = {
    "ix_sessions_key": "sessions (caller_key, workspace_id) WHERE caller_key IS NOT NULL",
    "ix_sessions_forked_from": """sessions (CASE WHEN json_valid(home) THEN json_extract(home, '$.forked_from') END)
        WHERE home LIKE '%"forked_from"%'""",
    "ix_dead_letters_session_id": "dead_letters (session_id) WHERE session_id IS NOT NULL",
    "ix_idempotency_keys_run_id": "idempotency_keys (run_id)",
    "ix_worker_commands_run_id": "worker_commands (run_id) WHERE run_id IS NOT NULL",
    "ix_audit_conversation": "audit (conversation) WHERE conversation IS NOT NULL",
}
"""PostgreSQL gets these indexes while OAH runs, so that building them blocks no writes."""


def upgrade() -> None:
    """Add three tables, two columns and indexes, which an earlier release ignores."""
    op.create_table(
        "upload_log",
        sa.Column("session_id", sa.Text, sa.ForeignKey("sessions.id", ondelete="CASCADE"), primary_key=True),
        sa.Column("path", sa.Text, primary_key=True),
        sa.Column("executable", sa.Boolean, nullable=False),
        sa.Column("at", Timestamp, nullable=False),
    )
    op.create_table(
        "erasures",
        sa.Column("id", sa.Text, primary_key=True),
        sa.Column("workspace_id", sa.Text, nullable=False),
        sa.Column("run_count", sa.Integer, nullable=False),
        sa.Column("kept_forks", Json, nullable=False),
        sa.Column("created_by", sa.Text, nullable=False),
        sa.Column("created_at", Timestamp, nullable=False),
        sa.Column("finished_at", Timestamp),
    )
    op.create_index("ix_erasures_finished_at", "erasures", ["finished_at"])
    op.create_table(
        "erased_sessions",
        sa.Column("erasure_id", sa.Text, sa.ForeignKey("erasures.id"), primary_key=True),
        sa.Column("session_id", sa.Text, primary_key=True),
    )
    op.create_index("ix_erased_sessions_session_id", "erased_sessions", ["session_id"])
    op.add_column("workspaces", sa.Column("idle_session_days", sa.Integer, nullable=True))
    op.add_column("audit", sa.Column("conversation", sa.Text, nullable=True))
    if op.get_context().dialect.name == "sqlite":
        for name, definition in _SQLITE_INDEXES.items():
            op.execute(f"CREATE INDEX {name} ON {definition}")

"""Record named changes, the pace of their requests, and the checks of pull requests."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Json, Timestamp

revision = "0025"
down_revision = "0024"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add the tables and the column, which an earlier release ignores."""
    op.add_column("pull_requests", sa.Column("checks", Json))
    op.create_table(
        "changes",
        sa.Column("workspace_id", sa.Text, primary_key=True),
        sa.Column("name", sa.Text, primary_key=True),
        sa.Column("options", Json, nullable=False),
        sa.Column("created_by", sa.Text, nullable=False),
        sa.Column("created_at", Timestamp, nullable=False),
    )
    op.create_table(
        "change_members",
        sa.Column("workspace_id", sa.Text, primary_key=True),
        sa.Column("change", sa.Text, primary_key=True),
        sa.Column("repository", sa.Text, primary_key=True),
        sa.Column("version", sa.Integer, nullable=False),
        sa.Column("session_id", sa.Text),
        sa.Column("repair_session_id", sa.Text),
        sa.Column("pull_request_url", sa.Text),
        sa.Column("is_withdrawn", sa.Boolean, nullable=False),
        sa.Column("is_stopped", sa.Boolean, nullable=False),
        sa.Column("refusal", sa.Text),
        sa.Column("earlier_usage", Json),
        sa.Column("state", Json, nullable=False),
    )
    op.create_table(
        "change_firings",
        sa.Column("schedule_id", sa.Text, primary_key=True),
        sa.Column("workspace_id", sa.Text, nullable=False),
        sa.Column("change", sa.Text, nullable=False),
        sa.Column("request", Json, nullable=False),
        sa.Column("repositories", Json, nullable=False),
    )
    op.create_table(
        "forge_requests",
        sa.Column("forge", sa.Text, primary_key=True),
        sa.Column("kind", sa.Text, primary_key=True),
        sa.Column("times", Json, nullable=False),
    )

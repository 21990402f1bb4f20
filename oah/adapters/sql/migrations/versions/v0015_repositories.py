"""Store git repositories and the state of each session's checkout."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Json

revision = "0015"
down_revision = "0014"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add the table and the column."""
    op.create_table(
        "repositories",
        sa.Column("workspace_id", sa.Text(), primary_key=True),
        sa.Column("name", sa.Text(), primary_key=True),
        sa.Column("fields", Json, nullable=False),
    )
    op.add_column("sessions", sa.Column("checkout", Json))

"""Record the title and labels that a key's requests have named, and which changes have spared earlier runs."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Json

revision = "0033"
down_revision = "0032"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add two columns, which an earlier release ignores."""
    op.add_column("session_keys", sa.Column("description", Json, nullable=True))
    op.add_column("audit", sa.Column("tracks_runs", sa.Boolean, nullable=True))

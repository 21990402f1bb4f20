"""Store the idempotency key of a schedule's manual firing."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0039"
down_revision = "0038"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add a column, which the previous release ignores."""
    op.add_column("schedule_firings", sa.Column("idempotency_key", sa.Text, nullable=True))

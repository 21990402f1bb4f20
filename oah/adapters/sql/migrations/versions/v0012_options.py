"""Store further session and run fields without a column for each."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Json

revision = "0012"
down_revision = "0011"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add the options of sessions and runs."""
    op.add_column("sessions", sa.Column("options", Json, nullable=True))
    op.add_column("runs", sa.Column("options", Json, nullable=True))

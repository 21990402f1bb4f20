"""Remember the last message number of each public address."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0041"
down_revision = "0040"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add a table, which the previous release ignores."""
    op.create_table(
        "mailbox_numbers",
        sa.Column("workspace_id", sa.Text, nullable=False),
        sa.Column("address", sa.Text, nullable=False),
        sa.Column("last_seq", sa.BigInteger, nullable=False),
        sa.PrimaryKeyConstraint("workspace_id", "address", name="pk_mailbox_numbers"),
    )

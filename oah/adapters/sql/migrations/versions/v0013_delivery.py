"""Record the key of each bus runtime, and let a mailbox acknowledge messages on delivery."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0013"
down_revision = "0012"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add the columns."""
    op.add_column("bus_handlers", sa.Column("signer_id", sa.Text(), nullable=True))
    op.add_column("bus_handlers", sa.Column("signed_at", sa.BigInteger(), nullable=True))
    op.add_column("mailboxes", sa.Column("auto_ack", sa.Boolean(), nullable=False, server_default=sa.text("false")))

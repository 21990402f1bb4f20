"""Let a webhook fire a schedule, and let an outgoing webhook name its secret and ask for replies."""

import sqlalchemy as sa
from alembic import op

revision = "0044"
down_revision = "0043"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add columns. The constraint keeps the previous release from giving such a schedule a time or a fixed session."""
    op.add_column("schedules", sa.Column("key_from", sa.Text))
    op.add_column("schedules", sa.Column("max_per_hour", sa.Integer))
    op.execute(
        "ALTER TABLE schedules ADD COLUMN webhook_secret TEXT CONSTRAINT ck_schedules_webhook"
        " CHECK (webhook_secret IS NULL OR (cron = '@webhook' AND next_at IS NULL AND session_id IS NULL))"
    )
    op.add_column("webhooks", sa.Column("secret_name", sa.Text))
    op.add_column("webhooks", sa.Column("include_reply", sa.Boolean, nullable=False, server_default=sa.text("false")))

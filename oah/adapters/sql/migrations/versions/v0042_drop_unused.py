"""Refuse releases before 0.12.0, and drop the column and the table that only they used."""

from alembic import op

revision = "0042"
down_revision = "0041"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Remove nothing that the previous release reads or writes."""
    op.execute("ALTER TABLE runs DROP COLUMN limits_attempt")
    op.drop_table("storage_formats")
    op.execute("UPDATE oah_schema_compatibility SET oldest_release = '0.12.0'")

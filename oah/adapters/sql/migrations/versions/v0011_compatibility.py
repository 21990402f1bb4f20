"""Record the oldest release that can use the schema."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0011"
down_revision = "0010"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add the compatibility row, and fix the revision that release 0.2.0 reads at the last one it knows."""
    op.create_table("oah_schema_compatibility", sa.Column("oldest_release", sa.Text(), primary_key=True))
    op.execute("INSERT INTO oah_schema_compatibility VALUES ('0.1.0')")
    if not sa.inspect(op.get_bind()).has_table("oah_schema_version"):
        op.create_table("oah_schema_version", sa.Column("version_num", sa.String(32), primary_key=True))
    op.execute("DELETE FROM oah_schema_version")
    op.execute("INSERT INTO oah_schema_version VALUES ('0010')")

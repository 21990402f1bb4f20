"""Let a workspace give each person a budget."""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "0034"
down_revision = "0033"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add three columns, which an earlier release ignores."""
    op.add_column("workspaces", sa.Column("person_budget_period", sa.Text, nullable=True))
    op.add_column("workspaces", sa.Column("person_max_tokens", sa.BigInteger, nullable=True))
    op.add_column("workspaces", sa.Column("person_max_cost_usd", sa.Double, nullable=True))

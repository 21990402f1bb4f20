"""Index the runs that wait for other runs, and the sessions that have got another session's results."""

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Json

revision = "0043"
down_revision = "0042"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Add two tables and a column. The previous release deletes their rows through the foreign keys."""
    op.create_table(
        "run_dependencies",
        sa.Column("run_id", sa.Text, nullable=False),
        sa.Column("predecessor_id", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("run_id", "predecessor_id", name="pk_run_dependencies"),
        sa.ForeignKeyConstraint(["run_id"], ["runs.id"], name="fk_run_dependencies_run_id", ondelete="CASCADE"),
    )
    op.create_index("ix_run_dependencies_predecessor_id", "run_dependencies", ["predecessor_id"])
    op.create_table(
        "shared_results",
        sa.Column("session_id", sa.Text, nullable=False),
        sa.Column("source_id", sa.Text, nullable=False),
        sa.PrimaryKeyConstraint("session_id", "source_id", name="pk_shared_results"),
        sa.ForeignKeyConstraint(
            ["session_id"], ["sessions.id"], name="fk_shared_results_session_id", ondelete="CASCADE"
        ),
    )
    op.create_index("ix_shared_results_source_id", "shared_results", ["source_id"])
    op.add_column("erasures", sa.Column("kept_dependents", Json))

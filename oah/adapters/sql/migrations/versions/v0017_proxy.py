"""Add what the workers' proxy stores: bound secrets, metered usage, hard budgets, rate limits and host lists.

Releases up to 0.3.0 have no proxy. They do not know the table of bound secrets, so they cannot give one to an agent.
They do not set `runs.limits_attempt`, so the trigger refuses their start of a run that has a limit or a host list.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

from oah.adapters.sql.columns import Json, Timestamp

revision = "0017"
down_revision = "0016"
branch_labels = None
depends_on = None

_REFUSAL = "'the run has a usage limit or allowed hosts, which needs a worker of OAH 0.4.0 or later'"
_IS_LIMITED = """
    EXISTS (SELECT 1 FROM budgets WHERE workspace_id = NEW.workspace_id AND stop_active_runs)
    OR EXISTS (SELECT 1 FROM workspaces WHERE id = NEW.workspace_id AND CAST(allowed_hosts AS text) <> 'null')
    OR EXISTS (
        WITH RECURSIVE line(id) AS (
            SELECT NEW.id UNION SELECT r.parent_run_id FROM runs r JOIN line ON r.id = line.id
        )
        SELECT 1 FROM line JOIN runs r ON r.id = line.id JOIN sessions s ON s.id = r.session_id
        WHERE {limit} IS NOT NULL
    )
"""
_POSTGRESQL_LIMIT = "coalesce(r.options ->> 'max_tokens', r.options ->> 'max_cost_usd', s.options ->> 'allowed_hosts')"
_SQLITE_LIMIT = """
    coalesce(
        CASE WHEN json_valid(r.options)
        THEN coalesce(json_extract(r.options, '$.max_tokens'), json_extract(r.options, '$.max_cost_usd')) END,
        CASE WHEN json_valid(s.options) THEN json_extract(s.options, '$.allowed_hosts') END
    )
"""
_POSTGRESQL = (
    f"""
    CREATE OR REPLACE FUNCTION oah_guard_limits() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN
        IF {_IS_LIMITED.format(limit=_POSTGRESQL_LIMIT)} THEN
            RAISE check_violation USING MESSAGE = {_REFUSAL};
        END IF;
        RETURN NULL;
    END $$
    """,
    """
    CREATE TRIGGER oah_guard_limits AFTER UPDATE OF attempt ON runs FOR EACH ROW
    WHEN (NEW.attempt > OLD.attempt AND NEW.limits_attempt IS DISTINCT FROM NEW.attempt)
    EXECUTE FUNCTION oah_guard_limits()
    """,
)
_SQLITE = (
    f"""
    CREATE TRIGGER oah_guard_limits AFTER UPDATE OF attempt ON runs
    WHEN NEW.attempt > OLD.attempt AND NEW.limits_attempt IS NOT NEW.attempt
    BEGIN
        SELECT RAISE(ABORT, {_REFUSAL}) WHERE {_IS_LIMITED.format(limit=_SQLITE_LIMIT)};
    END
    """,
)


def upgrade() -> None:
    """Add the proxy's tables and columns, and the trigger that keeps older workers from starting restricted runs."""
    op.create_table(
        "bound_secrets",
        sa.Column("workspace_id", sa.Text, sa.ForeignKey("workspaces.id"), primary_key=True),
        sa.Column("name", sa.Text, primary_key=True),
        sa.Column("key_id", sa.Text, nullable=False),
        sa.Column("ciphertext", sa.LargeBinary, nullable=False),
        sa.Column("created_at", Timestamp, nullable=False),
        sa.Column("updated_at", Timestamp, nullable=False),
        sa.Column("updated_by", sa.Text, nullable=False),
        sa.Column("origin", sa.Text, nullable=False),
    )
    op.create_table(
        "provider_holds",
        sa.Column("key_digest", sa.Text, primary_key=True),
        sa.Column("held_until", Timestamp, nullable=False),
    )
    op.add_column("budgets", sa.Column("stop_active_runs", sa.Boolean, nullable=False, server_default=sa.text("false")))
    op.add_column("workspaces", sa.Column("allowed_hosts", Json, nullable=True))
    op.add_column("runs", sa.Column("limits_attempt", sa.Integer, nullable=True))
    op.add_column("run_attempts", sa.Column("usage", Json, nullable=True))
    op.add_column("run_attempts", sa.Column("held_until", Timestamp, nullable=True))
    for statement in _POSTGRESQL if op.get_context().dialect.name == "postgresql" else _SQLITE:
        op.execute(statement)

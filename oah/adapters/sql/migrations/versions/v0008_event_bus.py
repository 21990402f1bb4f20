"""Add the event bus: its outbox, inbox and signing secret, the sessions of routes, and registered handlers."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa
from alembic import op

revision = "0008"
down_revision = "0007"
branch_labels = None
depends_on = None


def upgrade() -> None:
    """Create five tables."""
    _create_message_table(
        "bus_outbox", sa.Column("stream", sa.Text(), nullable=False), sa.Column("generation", sa.Text())
    )
    _create_index("bus_outbox", "unsent", "state IN ('PENDING', 'DISPATCHING', 'RETRY_SCHEDULED')", "stream", "seq")
    _create_index(
        "bus_outbox", "unconfirmed", "state = 'ACKED' AND finished_at IS NULL", "stream", "generation", "position"
    )
    _create_index("bus_outbox", "dead", "state = 'DLQ'", "seq")
    _create_message_table(
        "bus_inbox",
        sa.Column("target", sa.Text()),
        sa.Column("duplicates", sa.Integer(), nullable=False, server_default="0"),
    )
    _create_index("bus_inbox", "received", "state = 'RECEIVED'", "seq")
    _create_index("bus_inbox", "open", "finished_at IS NULL", "seq")
    op.create_table(
        "bus_identity",
        sa.Column("id", sa.Integer(), primary_key=True, autoincrement=False),
        sa.Column("value", sa.Text(), nullable=False),
    )
    op.create_table(
        "bus_routes",
        sa.Column("route", sa.Text(), primary_key=True),
        sa.Column("capability", sa.Text(), primary_key=True),
        sa.Column("workspace_id", sa.Text(), primary_key=True),
        sa.Column("session_id", sa.Text(), sa.ForeignKey("sessions.id", ondelete="CASCADE"), nullable=False),
    )
    op.create_index("ix_bus_routes_session_id", "bus_routes", ["session_id"])
    op.create_table(
        "bus_handlers",
        sa.Column("workspace_id", sa.Text(), primary_key=True),
        sa.Column("capability", sa.Text(), primary_key=True),
        sa.Column("address", sa.Text(), nullable=False),
        sa.Column("registered_at", sa.BigInteger(), nullable=False),
    )


def _create_message_table(name: str, *columns: sa.Column[Any]) -> None:
    required = ("owner", "workspace_id", "correlation_id", "kind", "message_id", "trace_id", "route", "state")
    op.create_table(
        name,
        sa.Column("seq", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), primary_key=True),
        *(sa.Column(column, sa.Text(), nullable=False) for column in required),
        sa.Column("attempts", sa.Integer(), nullable=False, server_default="0"),
        sa.Column("token", sa.Text()),
        sa.Column("due_at", sa.BigInteger()),
        sa.Column("deadline", sa.BigInteger()),
        sa.Column("position", sa.BigInteger()),
        sa.Column("error_code", sa.Text()),
        sa.Column("error_message", sa.Text()),
        sa.Column("created_at", sa.BigInteger(), nullable=False),
        sa.Column("finished_at", sa.BigInteger()),
        *columns,
        sa.Column("frame", sa.LargeBinary(), nullable=False),
    )
    op.create_index(f"ux_{name}_message", name, ["correlation_id", "kind", "workspace_id", "owner"], unique=True)
    _create_index(name, "delayed", "due_at IS NOT NULL", "due_at")
    _create_index(name, "deadline", "deadline IS NOT NULL", "deadline")


def _create_index(table: str, name: str, predicate: str, *columns: str) -> None:
    where = sa.text(predicate)
    op.create_index(f"ix_{table}_{name}", table, ["owner", *columns], postgresql_where=where, sqlite_where=where)

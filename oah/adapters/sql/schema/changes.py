"""Tables for changes. A *change* runs one prompt or script in many repositories, under one name."""

from sqlalchemy import Boolean, Column, Integer, Table, Text

from oah.adapters.sql.columns import Json, Timestamp
from oah.adapters.sql.schema.runs import metadata

changes = Table(
    "changes",
    metadata,
    Column("workspace_id", Text, primary_key=True),
    Column("name", Text, primary_key=True),
    Column("options", Json, nullable=False),
    Column("created_by", Text, nullable=False),
    Column("created_at", Timestamp, nullable=False),
)

# A row outlives its sessions, so that merged and rejected work is never proposed again. Workers and the leader write
# single columns, and only a submit writes `state`.
change_members = Table(
    "change_members",
    metadata,
    Column("workspace_id", Text, primary_key=True),
    Column("change", Text, primary_key=True),
    Column("repository", Text, primary_key=True),
    Column("version", Integer, nullable=False),
    Column("session_id", Text),
    Column("repair_session_id", Text),
    Column("pull_request_url", Text),
    Column("is_withdrawn", Boolean, nullable=False),
    Column("is_stopped", Boolean, nullable=False),
    Column("refusal", Text),
    Column("earlier_usage", Json),
    Column("state", Json, nullable=False),
)

# The firings that have not reached all their repositories yet.
change_firings = Table(
    "change_firings",
    metadata,
    Column("schedule_id", Text, primary_key=True),
    Column("workspace_id", Text, nullable=False),
    Column("change", Text, nullable=False),
    Column("request", Json, nullable=False),
    Column("repositories", Json, nullable=False),
)

# The latest requests of changes to each forge, in Unix seconds.
forge_requests = Table(
    "forge_requests",
    metadata,
    Column("forge", Text, primary_key=True),
    Column("kind", Text, primary_key=True),
    Column("times", Json, nullable=False),
)

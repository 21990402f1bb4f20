"""Tables for erasures. They hold only IDs, and never expire, because a worker can return after any time."""

from sqlalchemy import Column, ForeignKey, Index, Integer, Table, Text

from oah.adapters.sql.columns import Json, Timestamp
from oah.adapters.sql.schema.runs import metadata

erasures = Table(
    "erasures",
    metadata,
    Column("id", Text, primary_key=True),
    Column("workspace_id", Text, nullable=False),
    Column("run_count", Integer, nullable=False),
    Column("kept_forks", Json, nullable=False),
    Column("created_by", Text, nullable=False),
    Column("created_at", Timestamp, nullable=False),
    Column("finished_at", Timestamp),
    Column("kept_sessions", Json),
    # No other process continues the erasure before this time.
    Column("claimed_until", Timestamp),
    Column("warning", Text),
    Column("unlisted", Integer),
    Column("kept_dependents", Json),
    Index("ix_erasures_finished_at", "finished_at"),
)

erased_sessions = Table(
    "erased_sessions",
    metadata,
    Column("erasure_id", Text, ForeignKey("erasures.id"), primary_key=True),
    Column("session_id", Text, primary_key=True),
    Index("ix_erased_sessions_session_id", "session_id"),
)

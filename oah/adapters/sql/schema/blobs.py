"""Define the tables for blobs in the database, and for the last activity of sessions."""

from sqlalchemy import BigInteger, Column, ForeignKey, Index, Integer, LargeBinary, Table, Text

from oah.adapters.sql.columns import Timestamp
from oah.adapters.sql.schema.runs import metadata

# `start` is the chunk's offset in its blob. `version` changes when a blob is replaced, so that a reader never mixes
# old and new chunks. Keys sort bytewise, which makes a prefix an index range.
blob_chunks = Table(
    "blob_chunks",
    metadata,
    Column("key", Text().with_variant(Text(collation="C"), "postgresql"), primary_key=True),
    Column("start", BigInteger, primary_key=True),
    Column("version", Integer, nullable=False),
    Column("data", LargeBinary, nullable=False),
)

# Written when retention deletes runs of an open session.
# See `Activity` in `oah/core/policy/maintenance/idle_sessions.py`.
session_activity = Table(
    "session_activity",
    metadata,
    Column("session_id", Text, ForeignKey("sessions.id", ondelete="CASCADE"), primary_key=True),
    Column("last_at", Timestamp, nullable=False),
    # The session's snapshot at that time. Another one reveals runs that an earlier release has deleted.
    Column("snapshot", Text),
    Column("secured_change", Text),
)

# The idle rule's findings about a session, which are valid while `version` describes the session's row.
idle_verdicts = Table(
    "idle_verdicts",
    metadata,
    Column("session_id", Text, ForeignKey("sessions.id", ondelete="CASCADE"), primary_key=True),
    Column("version", Text, nullable=False),
    Column("last_at", Timestamp, nullable=False),
    Column("secured_change", Text),
    # A `KeepReason`, or null if the session holds no work.
    Column("work", Text),
)

# Proves to a worker that a session without a row was deleted, and does not belong to another database.
deleted_sessions = Table(
    "deleted_sessions",
    metadata,
    Column("id", Text, primary_key=True),
    Column("at", Timestamp, nullable=False),
    Index("ix_deleted_sessions_at", "at"),
)

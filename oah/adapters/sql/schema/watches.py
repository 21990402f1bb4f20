"""Tables for watches, which poll a repository's server for requests, reviews and failed checks.

A *thread* is a watch's record of one issue or pull request.
"""

from sqlalchemy import BigInteger, Boolean, Column, ForeignKey, ForeignKeyConstraint, Index, Integer, Table, Text

from oah.adapters.sql.columns import Json, Timestamp
from oah.adapters.sql.schema.results import repositories
from oah.adapters.sql.schema.runs import metadata

watches = Table(
    "watches",
    metadata,
    Column("id", Text, primary_key=True),
    Column("workspace_id", Text, nullable=False),
    Column("name", Text, nullable=False),
    Column("project", Text, nullable=False),
    Column("options", Json, nullable=False),
    Column("since", Timestamp, nullable=False),
    Column("cursor_at", Timestamp, nullable=False),
    Column("polled_at", Timestamp),
    Column("woken", Boolean, nullable=False),
    Column("error", Text),
    # Release 0.3.0 can delete a repository without knowing its watch.
    ForeignKeyConstraint(
        ["workspace_id", "name"], [repositories.c.workspace_id, repositories.c.name], ondelete="CASCADE"
    ),
    Index("ix_watches_repository", "workspace_id", "name", unique=True),
    # Two watches of one project would both answer every request.
    Index("ix_watches_project", "project", unique=True),
)

# A row outlives its session, because it lists the events that must not be handled again.
watch_threads = Table(
    "watch_threads",
    metadata,
    Column("watch_id", Text, ForeignKey("watches.id", ondelete="CASCADE"), primary_key=True),
    Column("kind", Text, primary_key=True),
    Column("number", BigInteger, primary_key=True),
    Column("version", Integer, nullable=False),
    Column("active", Boolean, nullable=False),
    Column("state", Json, nullable=False),
    Index("ix_watch_threads_active", "watch_id", "active"),
)

# The items that webhooks have named since the leader's last pass.
watch_named_items = Table(
    "watch_named_items",
    metadata,
    Column("watch_id", Text, ForeignKey("watches.id", ondelete="CASCADE"), primary_key=True),
    Column("kind", Text, primary_key=True),
    Column("number", BigInteger, primary_key=True),
)

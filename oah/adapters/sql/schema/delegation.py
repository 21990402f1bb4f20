"""Tables for delegation, in which one session (the lead) gives tasks to child sessions.

Foreign keys delete each row with its session or run, even if an older release performs that deletion.
"""

from sqlalchemy import Boolean, Column, ForeignKey, Index, Integer, Table, Text, text

from oah.adapters.sql.columns import Timestamp
from oah.adapters.sql.schema.runs import metadata

CLOSES_WITH_LEAD = text("closes_with_lead")

delegations = Table(
    "delegations",
    metadata,
    Column("session_id", Text, ForeignKey("sessions.id", ondelete="CASCADE"), primary_key=True),
    Column("workspace_id", Text, nullable=False),
    # A session's ID, or the actor of an API key.
    Column("lead", Text, nullable=False),
    Column("name", Text, nullable=False),
    Column("applied", Text),
    Column("closes_with_lead", Boolean, nullable=False),
    Index("ux_delegations_name", "lead", "workspace_id", "name", unique=True),
    Index("ix_delegations_open", "lead", postgresql_where=CLOSES_WITH_LEAD, sqlite_where=CLOSES_WITH_LEAD),
)

# The ends of children's runs that their lead has been given. A requeued run ends again with another attempt.
reported_runs = Table(
    "reported_runs",
    metadata,
    Column("run_id", Text, ForeignKey("runs.id", ondelete="CASCADE"), primary_key=True),
    Column("attempt", Integer, primary_key=True),
)

# The sessions whose latest wake was caused by another wake. The rows of one chain have the same `since`.
wake_chains = Table(
    "wake_chains",
    metadata,
    Column("session_id", Text, ForeignKey("sessions.id", ondelete="CASCADE"), primary_key=True),
    Column("length", Integer, nullable=False),
    Column("since", Timestamp, nullable=False),
    Column("at", Timestamp, nullable=False),
    Index("ix_wake_chains_at", "at"),
)

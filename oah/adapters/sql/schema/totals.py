"""Tables for the running totals of runs and usage that the elected controller exports as metrics.

See `oah/adapters/sql/monitoring/totals.py`.
"""

from sqlalchemy import BigInteger, Boolean, Column, Date, Double, Integer, Table, Text

from oah.adapters.sql.columns import Timestamp
from oah.adapters.sql.schema.runs import metadata

CURSOR_ID = 1

# One row. The totals include the runs that ended until `runs_until`, and the usage of the days before `usage_before`.
totals_cursor = Table(
    "totals_cursor",
    metadata,
    Column("id", Integer, primary_key=True, autoincrement=False),
    Column("runs_until", Timestamp, nullable=False),
    Column("usage_before", Date, nullable=False),
)

pool_totals = Table(
    "pool_totals",
    metadata,
    Column("pool", Text, primary_key=True),
    Column("name", Text, primary_key=True),
    Column("amount", Double, nullable=False),
)

usage_totals = Table(
    "usage_totals",
    metadata,
    Column("workspace_id", Text, primary_key=True),
    Column("agent", Text, primary_key=True),
    Column("input_tokens", BigInteger),
    Column("output_tokens", BigInteger),
    Column("cached_tokens", BigInteger),
    Column("cost_usd", Double),
)

# Endings that a requeue or retention removed from `runs` before they were counted.
uncounted_endings = Table(
    "uncounted_endings",
    metadata,
    Column("ended_at", Timestamp, primary_key=True),
    Column("run_id", Text, primary_key=True),
    Column("pool", Text, nullable=False),
    Column("status", Text, nullable=False),
    Column("error_code", Text),
    Column("is_quarantined", Boolean, nullable=False),
    Column("has_lost_files", Boolean, nullable=False),
    Column("wait_seconds", Double),
)

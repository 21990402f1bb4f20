"""Define the tables of workspace secrets and pool reservations."""

from sqlalchemy import Column, ForeignKey, LargeBinary, Table, Text

from oah.adapters.sql.columns import Timestamp
from oah.adapters.sql.schema.runs import metadata

secrets = Table(
    "secrets",
    metadata,
    Column("workspace_id", Text, ForeignKey("workspaces.id"), primary_key=True),
    Column("name", Text, primary_key=True),
    Column("key_id", Text, nullable=False),
    Column("ciphertext", LargeBinary, nullable=False),
    Column("created_at", Timestamp, nullable=False),
    Column("updated_at", Timestamp, nullable=False),
    Column("updated_by", Text, nullable=False),
)

# Secrets that only the workers' proxy may use. They have their own table, which releases up to 0.3.0 do not read.
bound_secrets = Table(
    "bound_secrets",
    metadata,
    Column("workspace_id", Text, ForeignKey("workspaces.id"), primary_key=True),
    Column("name", Text, primary_key=True),
    Column("key_id", Text, nullable=False),
    Column("ciphertext", LargeBinary, nullable=False),
    Column("created_at", Timestamp, nullable=False),
    Column("updated_at", Timestamp, nullable=False),
    Column("updated_by", Text, nullable=False),
    Column("origin", Text, nullable=False),
)

# A pool without rows is open to every workspace.
pool_reservations = Table(
    "pool_reservations",
    metadata,
    Column("pool", Text, primary_key=True),
    Column("workspace_id", Text, ForeignKey("workspaces.id"), primary_key=True),
)

"""Define the event bus tables of OAH's own database."""

from sqlalchemy import BigInteger, Column, ForeignKey, Index, Table, Text

from oah.adapters.sql.schema.bus_messages import define_bus_tables
from oah.adapters.sql.schema.runs import metadata

bus_tables = define_bus_tables(metadata, "bus")

bus_routes = Table(
    "bus_routes",
    metadata,
    Column("route", Text, primary_key=True),
    Column("capability", Text, primary_key=True),
    Column("workspace_id", Text, primary_key=True),
    Column("session_id", Text, ForeignKey("sessions.id", ondelete="CASCADE"), nullable=False),
    Index("ix_bus_routes_session_id", "session_id"),
)

bus_handlers = Table(
    "bus_handlers",
    metadata,
    Column("workspace_id", Text, primary_key=True),
    Column("capability", Text, primary_key=True),
    Column("address", Text, nullable=False),
    Column("registered_at", BigInteger, nullable=False),
    # The registration's API key. It is current only if both times match, because a 0.2.0 relay does not update it.
    Column("signer_id", Text),
    Column("signed_at", BigInteger),
)

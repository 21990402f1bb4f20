"""Define the outbox and inbox tables, which OAH's database and applications' databases share.

Only standard SQLAlchemy types are used, so that Alembic can generate an application's migration. Timestamps are
microseconds since the Unix epoch.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

from sqlalchemy import (
    BigInteger,
    Column,
    Connection,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    Table,
    Text,
    text,
    update,
)

from oah.core.model.messaging.bus import OutboxState

UNSENT = text("state IN ('PENDING', 'DISPATCHING', 'RETRY_SCHEDULED')")
UNCONFIRMED = text("state = 'ACKED' AND finished_at IS NULL")
DEAD = text("state = 'DLQ'")
RECEIVED = text("state = 'RECEIVED'")
OPEN = text("finished_at IS NULL")
DELAYED = text("due_at IS NOT NULL")
HAS_DEADLINE = text("deadline IS NOT NULL")
AWAITING_RESPONSE = 0
"""The `due_at` of a caller's sent or expired message until it is answered. It is indexed, and delays nothing."""


class BusTables(NamedTuple):
    """The tables that OAH and each application on the event bus keep in their own databases.

    `outbox` holds the messages to publish, and `inbox` the messages received. `identity` holds one random value: part
    of the bus address in an application's database, and the signing secret in OAH's.
    """

    outbox: Table
    inbox: Table
    identity: Table


def define_bus_tables(metadata: MetaData, prefix: str) -> BusTables:
    """Add the event bus tables `<prefix>_outbox`, `<prefix>_inbox` and `<prefix>_identity` to `metadata`."""
    outbox = _define_message_table(
        metadata, f"{prefix}_outbox", Column("stream", Text, nullable=False), Column("generation", Text)
    )
    _add_partial_index(outbox, "unsent", UNSENT, "stream", "seq")
    _add_partial_index(outbox, "unconfirmed", UNCONFIRMED, "stream", "generation", "position")
    _add_partial_index(outbox, "dead", DEAD, "seq")
    inbox = _define_message_table(
        metadata,
        f"{prefix}_inbox",
        Column("target", Text),
        Column("duplicates", Integer, nullable=False, server_default="0"),
    )
    _add_partial_index(inbox, "received", RECEIVED, "seq")
    _add_partial_index(inbox, "open", OPEN, "seq")
    # One random value: part of an application's address, and the signing secret in OAH's own database.
    identity = Table(
        f"{prefix}_identity",
        metadata,
        Column("id", Integer, primary_key=True, autoincrement=False),
        Column("value", Text, nullable=False),
    )
    return BusTables(outbox, inbox, identity)


def _define_message_table(metadata: MetaData, name: str, *columns: Column[Any]) -> Table:
    table = Table(
        name,
        metadata,
        Column("seq", BigInteger().with_variant(Integer(), "sqlite"), primary_key=True),
        Column("owner", Text, nullable=False),
        Column("workspace_id", Text, nullable=False),
        Column("correlation_id", Text, nullable=False),
        Column("kind", Text, nullable=False),
        Column("message_id", Text, nullable=False),
        Column("trace_id", Text, nullable=False),
        Column("route", Text, nullable=False),
        Column("state", Text, nullable=False),
        Column("attempts", Integer, nullable=False, server_default="0"),
        # The fencing token of the current lease.
        Column("token", Text),
        # The end of a lease or of a retry delay. Until then, later messages of the route wait.
        Column("due_at", BigInteger),
        Column("deadline", BigInteger),
        Column("position", BigInteger),
        Column("error_code", Text),
        Column("error_message", Text),
        Column("created_at", BigInteger, nullable=False),
        Column("finished_at", BigInteger),
        *columns,
        Column("frame", LargeBinary, nullable=False),
        Index(f"ux_{name}_message", "correlation_id", "kind", "workspace_id", "owner", unique=True),
    )
    _add_partial_index(table, "delayed", DELAYED, "due_at")
    _add_partial_index(table, "deadline", HAS_DEADLINE, "deadline")
    return table


def _add_partial_index(table: Table, name: str, where: Any, *columns: str) -> None:
    keys = (table.c[column] for column in ("owner", *columns))
    Index(f"ix_{table.name}_{name}", *keys, postgresql_where=where, sqlite_where=where)


DEAD_LETTER_PREFIX = "bus:"


def reset_dead_rows(connection: Connection, outbox: Table, *conditions: Any) -> Sequence[Any]:
    """Return matching DLQ rows to PENDING with a new retry budget."""
    reset = update(outbox).where(DEAD, *conditions).values(state=OutboxState.PENDING, attempts=0, finished_at=None)
    return connection.execute(reset.returning(outbox.c.seq, outbox.c.correlation_id)).all()

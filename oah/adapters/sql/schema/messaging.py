"""Tables for mailboxes, messages and queue groups."""

from sqlalchemy import (
    BigInteger,
    Boolean,
    Column,
    ForeignKey,
    Index,
    Integer,
    LargeBinary,
    PrimaryKeyConstraint,
    SmallInteger,
    Table,
    Text,
    text,
)

from oah.adapters.sql.columns import Json, Timestamp
from oah.adapters.sql.schema.runs import metadata

# One row per mailbox incarnation. An expired row counts as deleted and is replaced by the next create.
mailboxes = Table(
    "mailboxes",
    metadata,
    Column("id", Text, primary_key=True),
    Column("workspace_id", Text, ForeignKey("workspaces.id"), nullable=False),
    Column("address", Text, nullable=False),
    Column("public", Boolean, nullable=False),
    Column("description", Text, nullable=False),
    Column("session_id", Text),
    Column("ttl_ms", BigInteger),
    Column("max_messages", Integer, nullable=False),
    Column("last_seq", BigInteger, nullable=False, server_default="0"),
    Column("messages", BigInteger, nullable=False, server_default="0"),
    Column("turn", BigInteger, nullable=False, server_default="0"),
    Column("created_at", Timestamp, nullable=False),
    Column("expires_at", Timestamp),
    Column("counted", Boolean, nullable=False, server_default=text("false")),
    Column("auto_ack", Boolean, nullable=False, server_default=text("false")),
    Index("ux_mailboxes_workspace_id_address", "workspace_id", "address", unique=True),
    Index("ix_mailboxes_expires_at", "expires_at"),
    Index("ix_mailboxes_session_id", "session_id"),
)
COUNTED = "counted"
Index(
    "ix_mailboxes_counted",
    mailboxes.c.workspace_id,
    mailboxes.c.expires_at,
    postgresql_where=text(COUNTED),
    sqlite_where=text(COUNTED),
)

# Number of mailboxes per workspace that have `counted` set, for the quota.
mailbox_counters = Table(
    "mailbox_counters",
    metadata,
    Column("workspace_id", Text, primary_key=True),
    Column("mailboxes", BigInteger, nullable=False, server_default="0"),
)

# The last message number of each public address whose mailbox has ended.
mailbox_numbers = Table(
    "mailbox_numbers",
    metadata,
    Column("workspace_id", Text, nullable=False),
    Column("address", Text, nullable=False),
    Column("last_seq", BigInteger, nullable=False),
    PrimaryKeyConstraint("workspace_id", "address"),
)

# `seq` is null while a message is delayed. Once `settled_at` is set, only traces read the row. Settled messages of
# sessions are retained for a while; those of other mailboxes are deleted.
messages = Table(
    "messages",
    metadata,
    Column("id", Text, primary_key=True),
    Column("mailbox_id", Text, nullable=False),
    Column("seq", BigInteger),
    Column("priority", SmallInteger, nullable=False, server_default="0"),
    Column("payload", LargeBinary, nullable=False),
    Column("headers", LargeBinary, nullable=False),
    Column("sender", Text),
    Column("key", Text),
    Column("tags", Json, nullable=False, server_default="[]"),
    Column("sent_at", Timestamp, nullable=False),
    Column("due_at", Timestamp),
    Column("expires_at", Timestamp),
    Column("settled_at", Timestamp),
)
LIVE = "seq IS NOT NULL AND settled_at IS NULL"
DELAYED = "seq IS NULL AND settled_at IS NULL"
HAS_EXPIRY = "expires_at IS NOT NULL AND settled_at IS NULL"
Index(
    "ux_messages_mailbox_id_priority_seq",
    messages.c.mailbox_id,
    messages.c.priority,
    messages.c.seq,
    unique=True,
    postgresql_where=text(LIVE),
    sqlite_where=text(LIVE),
)
Index("ix_messages_mailbox_id_seq", messages.c.mailbox_id, messages.c.seq)
Index(
    "ix_messages_due_at",
    messages.c.due_at,
    postgresql_where=text(DELAYED),
    sqlite_where=text(DELAYED),
)
Index(
    "ix_messages_expires_at",
    messages.c.expires_at,
    postgresql_where=text(HAS_EXPIRY),
    sqlite_where=text(HAS_EXPIRY),
)
Index(
    "ix_messages_mailbox_id_key",
    messages.c.mailbox_id,
    messages.c.key,
    postgresql_where=text("key IS NOT NULL"),
    sqlite_where=text("key IS NOT NULL"),
)

# Deduplication keys supplied by senders. They can outlive their messages.
message_keys = Table(
    "message_keys",
    metadata,
    Column("mailbox_id", Text, nullable=False),
    Column("dedup_key", Text, nullable=False),
    Column("message_id", Text, nullable=False),
    Column("seq", BigInteger),
    Column("until", Timestamp, nullable=False),
    PrimaryKeyConstraint("mailbox_id", "dedup_key"),
    Index("ix_message_keys_until", "until"),
)

# Last sequence number delivered to each queue group, per priority. `seen_at` is used to prune idle groups.
group_cursors = Table(
    "group_cursors",
    metadata,
    Column("mailbox_id", Text, nullable=False),
    Column("group_name", Text, nullable=False),
    Column("priority", SmallInteger, nullable=False),
    Column("seq", BigInteger, nullable=False),
    Column("seen_at", Timestamp, nullable=False),
    PrimaryKeyConstraint("mailbox_id", "group_name", "priority"),
    Index("ix_group_cursors_seen_at", "seen_at"),
)

# Unfinished messages up to a group's cursor. With a `lease_id`, the message is leased until `until`. Without one, it is
# delayed until then, or available if `until` is null. No row means that the group has finished with it.
group_leases = Table(
    "group_leases",
    metadata,
    Column("mailbox_id", Text, nullable=False),
    Column("group_name", Text, nullable=False),
    Column("priority", SmallInteger, nullable=False),
    Column("seq", BigInteger, nullable=False),
    Column("lease_id", Text),
    Column("holder", Text),
    Column("attempts", Integer, nullable=False),
    Column("most_attempts", Integer, nullable=False),
    Column("until", Timestamp),
    PrimaryKeyConstraint("mailbox_id", "group_name", "priority", "seq"),
    Index("ix_group_leases_mailbox_id_seq", "mailbox_id", "seq"),
    Index("ux_group_leases_lease_id", "lease_id", unique=True),
    Index("ix_group_leases_holder", "holder"),
    Index("ix_group_leases_until", "until"),
)

# Authoritative delivery state of each message addressed to a session's agent.
agent_messages = Table(
    "agent_messages",
    metadata,
    Column("message_id", Text, primary_key=True),
    Column("workspace_id", Text, nullable=False),
    Column("session_id", Text, nullable=False),
    Column("seq", BigInteger),
    Column("mode", Text, nullable=False),
    Column("state", Text, nullable=False, server_default="queued"),
    Column("delivery_id", Text, nullable=False),
    Column("attempts", Integer, nullable=False, server_default="0"),
    Column("outcome", Text),
    Column("redelivered", Boolean, nullable=False, server_default=text("false")),
    Column("sender", Json, nullable=False),
    Column("run_id", Text),
    Column("attempt", Integer, nullable=False, server_default="0"),
    Column("callback", Text),
    Column("created_at", Timestamp, nullable=False),
    Column("delivered_at", Timestamp),
    Column("expires_at", Timestamp),
    Column("ended_at", Timestamp),
    Column("reason", Text),
)
UNSETTLED = "state IN ('queued', 'delivered')"
Index(
    "ix_agent_messages_unsettled",
    agent_messages.c.session_id,
    agent_messages.c.seq,
    postgresql_where=text(UNSETTLED),
    sqlite_where=text(UNSETTLED),
)
Index("ix_agent_messages_session_id_seq", agent_messages.c.session_id, agent_messages.c.seq)
Index(
    "ix_agent_messages_expires_at",
    agent_messages.c.expires_at,
    postgresql_where=text(UNSETTLED),
    sqlite_where=text(UNSETTLED),
)
Index("ix_agent_messages_ended_at", agent_messages.c.ended_at)

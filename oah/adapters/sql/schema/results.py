"""Tables for usage totals, budgets, pending uploads and git repositories."""

from sqlalchemy import BigInteger, Boolean, Column, Date, Double, ForeignKey, Index, LargeBinary, Table, Text, text

from oah.adapters.sql.columns import Json, Timestamp
from oah.adapters.sql.schema.runs import metadata

# Totals per UTC day. They outlive the runs that retention deletes. Null means that no run reported the value.
workspace_usage = Table(
    "workspace_usage",
    metadata,
    Column("workspace_id", Text, primary_key=True),
    Column("day", Date, primary_key=True),
    Column("agent", Text, primary_key=True),
    Column("input_tokens", BigInteger),
    Column("output_tokens", BigInteger),
    Column("cached_tokens", BigInteger),
    Column("cost_usd", Double),
)

# The part of `workspace_usage` that has an actor.
actor_usage = Table(
    "actor_usage",
    metadata,
    Column("workspace_id", Text, primary_key=True),
    Column("day", Date, primary_key=True),
    Column("agent", Text, primary_key=True),
    Column("actor", Text, primary_key=True),
    Column("input_tokens", BigInteger),
    Column("output_tokens", BigInteger),
    Column("cached_tokens", BigInteger),
    Column("cost_usd", Double),
    Column("unpriced_tokens", BigInteger),
)

# The part of `workspace_usage` whose sessions have a repository. That is a stored name, or else a URL.
repository_usage = Table(
    "repository_usage",
    metadata,
    Column("workspace_id", Text, primary_key=True),
    Column("day", Date, primary_key=True),
    Column("agent", Text, primary_key=True),
    Column("repository", Text, primary_key=True),
    Column("actor", Text, primary_key=True),
    Column("input_tokens", BigInteger),
    Column("output_tokens", BigInteger),
    Column("cached_tokens", BigInteger),
    Column("cost_usd", Double),
    Column("unpriced_tokens", BigInteger),
)

# The pull requests that sessions have opened. They outlive their sessions. A watch or a change updates their state.
pull_requests = Table(
    "pull_requests",
    metadata,
    Column("workspace_id", Text, primary_key=True),
    Column("repository", Text, primary_key=True),
    Column("number", BigInteger, primary_key=True),
    Column("actor", Text, nullable=False),
    Column("opened_on", Date, nullable=False),
    Column("state", Text, nullable=False),
    Column("ended_on", Date),
    # The number of passed, failed and pending checks at the watch's last read.
    Column("checks", Json),
)

# The completed reviews of watched repositories, their new findings, and the earlier ones that they found fixed.
review_totals = Table(
    "review_totals",
    metadata,
    Column("workspace_id", Text, primary_key=True),
    Column("day", Date, primary_key=True),
    Column("repository", Text, primary_key=True),
    Column("actor", Text, primary_key=True),
    Column("reviews", BigInteger, nullable=False),
    Column("findings", BigInteger, nullable=False),
    Column("fixed", BigInteger, nullable=False),
)

budgets = Table(
    "budgets",
    metadata,
    Column("workspace_id", Text, primary_key=True),
    Column("period", Text, nullable=False),
    Column("max_tokens", BigInteger),
    Column("max_cost_usd", Double),
    # No run starts before this time. Stored so that a start does not have to add up usage.
    Column("exhausted_until", Timestamp),
    Column("stop_active_runs", Boolean, nullable=False, server_default=text("false")),
    Index("ix_budgets_exhausted_until", "exhausted_until"),
)

# Keys that a provider has limited. A row whose time has passed means nothing, and is deleted with the next hold.
provider_holds = Table(
    "provider_holds",
    metadata,
    Column("key_digest", Text, primary_key=True),
    Column("held_until", Timestamp, nullable=False),
)

session_uploads = Table(
    "session_uploads",
    metadata,
    Column("session_id", Text, ForeignKey("sessions.id", ondelete="CASCADE"), primary_key=True),
    Column("path", Text, primary_key=True),
    # Changes when the file is uploaded again, so that a worker marks only the version that it wrote.
    Column("upload_id", Text, nullable=False),
    # Storage ID of the worker that wrote the file, or null while the upload is pending.
    Column("written_to", Text),
    Column("executable", Boolean, nullable=False),
    Column("content", LargeBinary, nullable=False),
)

repositories = Table(
    "repositories",
    metadata,
    Column("workspace_id", Text, primary_key=True),
    Column("name", Text, primary_key=True),
    Column("fields", Json, nullable=False),
)

# The latest upload to each path, so that a fork or a rewind can find the uploads that its snapshot lacks.
upload_log = Table(
    "upload_log",
    metadata,
    Column("session_id", Text, ForeignKey("sessions.id", ondelete="CASCADE"), primary_key=True),
    Column("path", Text, primary_key=True),
    Column("executable", Boolean, nullable=False),
    Column("at", Timestamp, nullable=False),
)

"""Tables for dead letters, maintenance jobs, webhooks and the audit log."""

from sqlalchemy import (
    BigInteger,
    Boolean,
    Column,
    ForeignKey,
    Index,
    Integer,
    LargeBinary,
    PrimaryKeyConstraint,
    Table,
    Text,
    text,
)

from oah.adapters.sql.columns import Json, Timestamp
from oah.adapters.sql.schema.runs import metadata

# Permanent failures: quarantined runs, undeliverable messages, exhausted outbox rows and poison values. `payload` holds
# the full item and `payload_bytes` any binary content. A subject has at most one row in state `dead`.
dead_letters = Table(
    "dead_letters",
    metadata,
    Column("id", Text, primary_key=True),
    Column("workspace_id", Text, nullable=False),
    Column("kind", Text, nullable=False),
    Column("subject", Text, nullable=False),
    Column("session_id", Text),
    Column("state", Text, nullable=False, server_default="dead"),
    Column("code", Text, nullable=False),
    Column("reason", Text, nullable=False),
    Column("payload", Json, nullable=False, server_default="{}"),
    Column("payload_bytes", LargeBinary),
    Column("attempts", Integer, nullable=False, server_default="0"),
    Column("first_at", Timestamp, nullable=False),
    Column("last_at", Timestamp, nullable=False),
    Column("redriven_at", Timestamp),
    Column("redriven_by", Text),
    Column("note", Text),
    Index("ix_dead_letters_workspace_id_kind_last_at", "workspace_id", "kind", "last_at", "id"),
    Index("ix_dead_letters_last_at", "last_at", "id"),
)
DEAD = "state = 'dead'"
Index(
    "ux_dead_letters_subject",
    dead_letters.c.kind,
    dead_letters.c.subject,
    unique=True,
    postgresql_where=text(DEAD),
    sqlite_where=text(DEAD),
)
Index(
    "ix_dead_letters_dead",
    dead_letters.c.workspace_id,
    dead_letters.c.kind,
    dead_letters.c.last_at,
    dead_letters.c.id,
    postgresql_where=text(DEAD),
    sqlite_where=text(DEAD),
)

# Maintenance jobs. This row is the source of truth; rq only dispatches it. `cursor` tracks progress and is committed
# together with the work.
jobs = Table(
    "jobs",
    metadata,
    Column("id", Text, primary_key=True),
    Column("workspace_id", Text),
    Column("kind", Text, nullable=False),
    Column("state", Text, nullable=False, server_default="queued"),
    Column("arguments", Json, nullable=False, server_default="{}"),
    Column("total", Integer, nullable=False, server_default="0"),
    Column("done", Integer, nullable=False, server_default="0"),
    Column("failed", Integer, nullable=False, server_default="0"),
    Column("cursor", Text),
    Column("result", Json),
    Column("error", Text),
    Column("attempt", Integer, nullable=False, server_default="0"),
    Column("holder", Text),
    Column("seen_at", Timestamp),
    Column("created_by", Text, nullable=False),
    Column("created_at", Timestamp, nullable=False),
    Column("started_at", Timestamp),
    Column("ended_at", Timestamp),
    Column("cancel_requested_at", Timestamp),
    Index("ix_jobs_created_at", "created_at"),
    Index("ix_jobs_ended_at", "ended_at"),
)
OPEN_JOB = "state IN ('queued', 'running')"
Index("ix_jobs_open", jobs.c.created_at, postgresql_where=text(OPEN_JOB), sqlite_where=text(OPEN_JOB))

job_items = Table(
    "job_items",
    metadata,
    Column("job_id", Text, nullable=False),
    Column("number", Integer, nullable=False),
    Column("subject", Text, nullable=False),
    Column("outcome", Text, nullable=False),
    Column("detail", Text),
    PrimaryKeyConstraint("job_id", "number"),
)

dry_runs = Table(
    "dry_runs",
    metadata,
    Column("id", Text, primary_key=True),
    Column("action", Text, nullable=False),
    Column("workspace_id", Text),
    Column("created_at", Timestamp, nullable=False),
    Index("ix_dry_runs_created_at", "created_at"),
)

dry_run_items = Table(
    "dry_run_items",
    metadata,
    Column("dry_run_id", Text, ForeignKey("dry_runs.id", ondelete="CASCADE"), primary_key=True),
    Column("subject", Text, primary_key=True),
    # A run's queue position. A requeue changes it, so an equal position means the same ending.
    Column("position", BigInteger),
)

webhooks = Table(
    "webhooks",
    metadata,
    Column("id", Text, primary_key=True),
    Column("workspace_id", Text, ForeignKey("workspaces.id"), nullable=False),
    Column("url", Text, nullable=False),
    Column("secret", Text, nullable=False),
    Column("events", Json, nullable=False, server_default="[]"),
    Column("description", Text),
    Column("active", Boolean, nullable=False, server_default=text("true")),
    Column("timeout_ms", BigInteger, nullable=False),
    # Consecutive failed batches, the end of the resulting backoff, and the reason for deactivation.
    Column("failures", Integer, nullable=False, server_default="0"),
    Column("not_before", Timestamp),
    Column("off_reason", Text),
    Column("created_by", Text, nullable=False),
    Column("created_at", Timestamp, nullable=False),
    # During a rotation, deliveries also carry a signature made with the previous secret.
    Column("previous_secret", Text),
    Column("previous_secret_until", Timestamp),
    # The stored secret of which `secret` is a copy. Setting that secret also sets the copy.
    Column("secret_name", Text),
    Column("include_reply", Boolean, nullable=False, server_default=text("false")),
    Index("ix_webhooks_workspace_id", "workspace_id"),
)
# Every settle batch checks whether any webhook is active.
Index("ix_webhooks_active", webhooks.c.workspace_id, postgresql_where=text("active"), sqlite_where=text("active"))

# Webhook outbox: one row per event and webhook, written in the event's transaction. `body` is saved on the first
# attempt so that retries send the same content.
webhook_deliveries = Table(
    "webhook_deliveries",
    metadata,
    Column("id", Text, primary_key=True),
    Column("webhook_id", Text, nullable=False),
    Column("workspace_id", Text, nullable=False),
    Column("session_id", Text, nullable=False),
    Column("number", BigInteger, nullable=False),
    Column("type", Text, nullable=False),
    Column("run_id", Text),
    Column("state", Text, nullable=False, server_default="pending"),
    Column("attempts", Integer, nullable=False, server_default="0"),
    Column("log", Json, nullable=False, server_default="[]"),
    Column("body", Text),
    Column("next_at", Timestamp, nullable=False),
    Column("created_at", Timestamp, nullable=False),
    Column("ended_at", Timestamp),
    Index("ux_webhook_deliveries_event", "webhook_id", "session_id", "number", unique=True),
    Index("ix_webhook_deliveries_webhook_id_created_at", "webhook_id", "created_at", "id"),
    Index("ix_webhook_deliveries_created_at", "created_at"),
)
PENDING = "state = 'pending'"
Index(
    "ix_webhook_deliveries_pending",
    webhook_deliveries.c.webhook_id,
    webhook_deliveries.c.next_at,
    postgresql_where=text(PENDING),
    sqlite_where=text(PENDING),
)

audit = Table(
    "audit",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("at", Timestamp, nullable=False),
    Column("actor", Text, nullable=False),
    Column("action", Text, nullable=False),
    Column("subject", Text, nullable=False),
    Column("data", Json, nullable=False, server_default="{}"),
    # Null for deployment-wide entries, which are visible only with access to all workspaces.
    Column("workspace_id", Text),
    # Set when retention deletes the subject, so that an erasure still finds the entry.
    Column("conversation", Text),
    # Set for a change of settings that has left each earlier run with the settings that it should have.
    Column("tracks_runs", Boolean),
    Index("ix_audit_at", "at"),
    Index("ix_audit_subject", "subject"),
    Index("ix_audit_workspace_id", "workspace_id"),
)

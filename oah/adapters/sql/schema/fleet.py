"""Tables for scaling decisions, rollouts, pauses, circuit breakers, cordons, caps, rate limits and schedules."""

from sqlalchemy import BigInteger, Boolean, Column, ForeignKey, Index, Integer, PrimaryKeyConstraint, Table, Text, text

from oah.adapters.sql.columns import Json, Timestamp
from oah.adapters.sql.schema.runs import metadata

# Scaling history: one row per decision that differs from the previous one, pruned by retention. `inputs` holds the
# policy's inputs and `outcome` the result at the scale target. `going` maps each worker selected for removal to its
# incarnation and selection time. `version` is for compare-and-set.
scale_decisions = Table(
    "scale_decisions",
    metadata,
    Column("id", Text, primary_key=True),
    Column("at", Timestamp, nullable=False),
    Column("pool", Text, nullable=False),
    Column("target", Text, nullable=False),
    Column("holder", Text, nullable=False),
    Column("current", Integer, nullable=False),
    Column("desired", Integer, nullable=False),
    Column("reason", Text, nullable=False),
    Column("inputs", Json, nullable=False, server_default="{}"),
    Column("outcome", Text, nullable=False),
    Column("detail", Json, nullable=False, server_default="{}"),
    Column("going", Json, nullable=False, server_default="{}"),
    Column("version", Integer, nullable=False, server_default="0"),
    Index("ix_scale_decisions_at", "at", "id"),
    Index("ix_scale_decisions_pool_at", "pool", "at", "id"),
)
OPEN_DECISION = "outcome IN ('begun', 'draining')"
Index(
    "ux_scale_decisions_open",
    scale_decisions.c.pool,
    unique=True,
    postgresql_where=text(OPEN_DECISION),
    sqlite_where=text(OPEN_DECISION),
)

# Rolling restarts. The row holds all state, so any leader can continue one. `members` maps worker IDs to their
# progress.
rollouts = Table(
    "rollouts",
    metadata,
    Column("id", Text, primary_key=True),
    Column("pool", Text, nullable=False),
    Column("state", Text, nullable=False, server_default="running"),
    Column("batch", Integer, nullable=False, server_default="1"),
    Column("arguments", Json, nullable=False, server_default="{}"),
    Column("members", Json, nullable=False, server_default="{}"),
    Column("reason", Text),
    Column("error", Text),
    Column("created_by", Text, nullable=False),
    Column("created_at", Timestamp, nullable=False),
    Column("updated_at", Timestamp, nullable=False),
    Column("ended_at", Timestamp),
    Column("revision", Integer, nullable=False, server_default="0"),
    Index("ix_rollouts_created_at", "created_at", "id"),
)
OPEN_ROLLOUT = "ended_at IS NULL"
Index(
    "ux_rollouts_open",
    rollouts.c.pool,
    unique=True,
    postgresql_where=text(OPEN_ROLLOUT),
    sqlite_where=text(OPEN_ROLLOUT),
)

# Paused workspaces, pools and profiles. Individual sessions are paused through `sessions.holds`.
pauses = Table(
    "pauses",
    metadata,
    Column("kind", Text, nullable=False),
    Column("subject", Text, nullable=False),
    Column("by", Text, nullable=False),
    Column("reason", Text),
    Column("at", Timestamp, nullable=False),
    PrimaryKeyConstraint("kind", "subject"),
)

# Operator cordons, keyed by host and worker name so that they survive restarts.
worker_cordons = Table(
    "worker_cordons",
    metadata,
    Column("host", Text, nullable=False),
    Column("name", Text, nullable=False),
    Column("pool", Text, nullable=False),
    Column("worker_id", Text, nullable=False),
    Column("by", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    Column("until", Timestamp),
    PrimaryKeyConstraint("host", "name"),
)

# Concurrency caps per profile, or overall under the key ("all", ""). Workspace caps are in `workspaces`.
caps = Table(
    "caps",
    metadata,
    Column("kind", Text, nullable=False),
    Column("subject", Text, nullable=False),
    Column("max_active_runs", Integer, nullable=False),
    Column("by", Text, nullable=False),
    Column("at", Timestamp, nullable=False),
    PrimaryKeyConstraint("kind", "subject"),
)

# Submit rate limit state: when each workspace's allowance is full again, in microseconds of database time. See
# `oah/core/policy/access/rate_limit.py`.
workspace_rates = Table(
    "workspace_rates",
    metadata,
    Column("workspace_id", Text, primary_key=True),
    Column("full_at", BigInteger, nullable=False, server_default="0"),
)

# `next_at` is the next fire time. It advances in the transaction that submits the due run.
schedules = Table(
    "schedules",
    metadata,
    Column("id", Text, primary_key=True),
    Column("workspace_id", Text, ForeignKey("workspaces.id"), nullable=False),
    Column("name", Text, nullable=False),
    Column("cron", Text, nullable=False),
    Column("timezone", Text, nullable=False, server_default="UTC"),
    Column("overlap", Text, nullable=False, server_default="skip"),
    # Target session. If null, each run gets a new session built from `template.session`.
    Column("session_id", Text),
    Column("template", Json, nullable=False, server_default="{}"),
    Column("paused", Boolean, nullable=False, server_default=text("false")),
    Column("next_at", Timestamp),
    Column("last_at", Timestamp),
    Column("created_by", Text, nullable=False),
    Column("created_at", Timestamp, nullable=False),
    Column("updated_at", Timestamp, nullable=False),
    # These are set if a webhook fires the schedule. A constraint then forbids `next_at` and `session_id`.
    Column("key_from", Text),
    Column("max_per_hour", Integer),
    Column("webhook_secret", Text),
    Index("ux_schedules_workspace_id_name", "workspace_id", "name", unique=True),
)
FIRING = "NOT paused AND next_at IS NOT NULL"
Index("ix_schedules_next_at", schedules.c.next_at, postgresql_where=text(FIRING), sqlite_where=text(FIRING))

# One row per fire time or delivery. The primary key prevents duplicate firings. A delivery that has started a run has
# its body's digest in `idempotency_key`.
schedule_firings = Table(
    "schedule_firings",
    metadata,
    Column("schedule_id", Text, nullable=False),
    Column("fire_at", Timestamp, nullable=False),
    Column("at", Timestamp, nullable=False),
    Column("outcome", Text, nullable=False),
    Column("run_id", Text),
    Column("detail", Text),
    Column("idempotency_key", Text),
    PrimaryKeyConstraint("schedule_id", "fire_at"),
    Index("ix_schedule_firings_at", "at"),
)

# See `oah.core.model.dispatch.breaker`. A breaker is open while it has `next_trial_at`. `session_ids` has its
# trials, of which `trial_session_id` is the latest. `circuit` also has the failed runs, and the worker if there is one.
breakers = Table(
    "breakers",
    metadata,
    Column("id", Text, primary_key=True),
    Column("workspace_id", Text, nullable=False),
    Column("circuit", Json, nullable=False),
    Column("code", Text, nullable=False),
    Column("is_general", Boolean, nullable=False),
    Column("follows_work", Boolean, nullable=False),
    Column("failures", Integer, nullable=False),
    Column("since", Timestamp, nullable=False),
    Column("failed_at", Timestamp, nullable=False),
    Column("tried_at", Timestamp, nullable=False),
    Column("max_delay_us", BigInteger, nullable=False),
    Column("session_ids", Json, nullable=False),
    Column("next_trial_at", Timestamp),
    Column("interval_us", BigInteger),
    Column("trial_session_id", Text),
    Index("ix_breakers_next_trial_at", "next_trial_at"),
)

# The sessions that a breaker has delayed. The delay itself is a `backoff` hold that ends at `held_until`, so it needs
# no leader and earlier releases end it too. A lifted hold keeps its row, without `held_until`, until the session's runs
# have ended. Its `held_at` is then the end of the hold. Each new hold moves `first_held_at` forward by the time in
# between. `event_seq` is the session's at the decision.
breaker_holds = Table(
    "breaker_holds",
    metadata,
    Column("session_id", Text, primary_key=True),
    Column("breaker_id", Text, nullable=False),
    Column("arrived_at", Timestamp, nullable=False),
    Column("first_held_at", Timestamp, nullable=False),
    Column("held_at", Timestamp, nullable=False),
    Column("held_until", Timestamp),
    Column("event_seq", BigInteger, nullable=False),
    Index("ix_breaker_holds_breaker_id", "breaker_id", "held_until"),
)

"""Settings for limits, retries, retention, Redis, webhooks, hooks, schedules, watches and mailboxes."""

import shlex

from pydantic import Field, field_validator

from oah.settings.section import Section


class LimitSettings(Section):
    """Limits on input sizes, queue lengths and stored data. A negative value does not remove a limit."""

    input_bytes: int = 1024 * 1024
    """Maximum size of a run's input."""
    recording_head_bytes: int = 64 * 1024 * 1024
    """Amount kept from the start of a terminal recording."""
    recording_tail_bytes: int = 16 * 1024 * 1024
    """Amount kept from the end of a terminal recording."""
    diff_bytes: int = Field(default=32 * 1024 * 1024, ge=0)
    """Maximum size of a run's patch. Use 0 to take no diffs."""
    download_bytes: int = Field(default=256 * 1024 * 1024, ge=0)
    """Maximum size of a session file to download. Uploads are limited by `body_bytes`."""
    home_bytes: int = Field(default=2 * 1024**3, ge=0)
    """Maximum size of a home in a snapshot. Above it, rebuildable directories are left out first."""
    work_bytes: int = Field(default=2 * 1024**3, ge=0)
    """Maximum size of a working directory in a snapshot. With 0, none is saved, and sessions cannot be forked."""
    queued_per_session: int = 1_000
    """Maximum queued runs per session."""
    queued_per_workspace: int = 100_000
    """Maximum queued runs per workspace."""
    body_bytes: int = 8 * 1024 * 1024
    """Maximum size of an HTTP request body."""
    batch_runs: int = 1_000
    """Maximum runs per batch request."""
    dead_letters: int = Field(default=500, ge=1)
    """Maximum dead letters per workspace and kind. Adding another evicts the oldest."""

    def list_warnings(self) -> list[str]:
        """Describe each negative limit. Refusing it would stop the processes that never use that limit."""
        return [
            f"OAH_LIMITS__{name.upper()} is {value}, which does not mean unlimited; set a large number instead"
            for name, value in self
            if value < 0
        ]


class ChildSettings(Section):
    """Limits on the child runs that agents submit with their run keys."""

    depth: int = Field(default=5, ge=0, le=64)
    """Maximum nesting depth. Use 0 to prevent agents from submitting runs."""
    live: int = Field(default=32, ge=1)
    """Maximum queued or active children per run."""
    in_all: int = Field(default=1_000, ge=1)
    """Maximum total children per run, and maximum sessions that it creates."""
    agents: tuple[str, ...] = ()
    """Agents that children may use in addition to the parent's. `*` allows any."""
    pools: tuple[str, ...] = ()
    """Pools that children may use in addition to the parent's. `*` allows any."""


class RetrySettings(Section):
    """Default retry settings. Profiles and runs can override them."""

    max_retries: int = Field(default=0, ge=0, le=100)
    """Number of retries after a failed attempt."""
    initial_seconds: float = Field(default=1, ge=0, le=604_800)
    """Delay before the first retry."""
    factor: float = Field(default=2, ge=1, le=1_000)
    """Multiplier applied to the delay after each retry."""
    max_seconds: float = Field(default=300, ge=0, le=604_800)
    """Maximum delay between attempts."""
    jitter: float = Field(default=0.2, ge=0, le=1)
    """Largest fraction randomly removed from a delay."""


class RetentionSettings(Section):
    """Retention periods for finished records. Use 0 days to keep them forever."""

    events_days: float = Field(default=14, ge=0)
    """Applies to run events, which never outlive their run."""
    recordings_days: float = Field(default=14, ge=0)
    """Applies to terminal recordings, which never outlive their run."""
    snapshots_days: float = Field(default=7, ge=0)
    """How long a snapshot is kept after a newer one exists. Forks and database restores can go back this far."""
    homes_days: float = Field(default=7, ge=0)
    """Applies to the homes, snapshots and working directories of closed sessions.

    They are kept for at most 90% of `runs_days`, even if this is 0.
    """
    idle_sessions_days: float = Field(default=0, ge=0, le=36_500)
    """Close a session after this time without a run, unless it holds work. `homes_days` then applies to its files."""
    runs_days: float = Field(default=30, ge=0)
    """Applies to runs, their steps and attempts, and closed sessions with no runs left.

    `idempotency_hours` is its minimum.
    """
    dead_letters_days: float = Field(default=90, ge=0)
    """Applies to dead letters."""
    audit_days: float = Field(default=90, ge=0)
    """Applies to audit records."""
    jobs_days: float = Field(default=7, ge=0)
    """Applies to finished maintenance jobs and rollouts."""
    webhook_deliveries_days: float = Field(default=14, ge=0)
    """Applies to webhook delivery records."""
    workers_days: float = Field(default=30, ge=0)
    """Applies to records of exited workers and the commands sent to them."""
    scale_decisions_days: float = Field(default=14, ge=0)
    """Applies to scaling decisions, except those still in progress."""
    idempotency_hours: float = Field(default=24, ge=24)
    """Applies to idempotency keys."""
    every_seconds: float = Field(default=60, gt=0)
    """Interval between pruning passes. Snapshots, shared bases and idle sessions are examined in every 60th pass."""
    batch_rows: int = Field(default=500, ge=1, le=10_000)
    """Maximum rows deleted per transaction."""
    batches: int = Field(default=8, ge=1)
    """Batches per kind of record before the next kind has its turn."""


class PostgresSettings(Section):
    """PostgreSQL connection pools of one process. Connections are opened on demand."""

    pool_size: int = Field(default=8, ge=1)
    """Maximum connections per process for queries and background work."""
    dispatch_pool_size: int = Field(default=8, ge=1)
    """Maximum connections per process for submitting, starting, settling and getting runs."""


class RedisSettings(Section):
    """Redis connection settings."""

    key_prefix: str = Field(default="oah", pattern=r"^[A-Za-z0-9][A-Za-z0-9_.:-]{0,63}$")
    """Prefix of Redis keys and name of the rq queue. Deployments that share a Redis database each need their own."""
    connect_timeout_seconds: float = Field(default=2, gt=0)
    """Timeout for opening a connection."""
    answer_timeout_seconds: float = Field(default=5, gt=0)
    """Timeout for the reply to a command."""
    submit_timeout_seconds: float = Field(default=0.05, gt=0)
    """Timeout for best-effort Redis calls on a request path. The change is already stored in SQL."""
    server: str | None = None
    """Server binary for `embedded://`. Defaults to the one from the wheel, then the one on PATH."""


class WebhookSettings(Section):
    """Webhook delivery settings. The address restrictions also apply to HTTP hooks."""

    allow_private: bool = False
    """Whether private, loopback and carrier-grade NAT addresses may be called."""
    allowed_networks: tuple[str, ...] = ()
    """Non-public networks to allow, in CIDR notation."""
    timeout_seconds: float = Field(default=10, gt=0, le=30)
    """Default timeout for one delivery attempt."""
    tries: int = Field(default=8, ge=1, le=50)
    """Delivery attempts before an event becomes a dead letter."""
    retry_seconds: float = Field(default=5, gt=0, le=3_600)
    """Delay after the first failed attempt. It triples after each further failure."""
    longest_retry_seconds: float = Field(default=1_800, gt=0, le=86_400)
    """Maximum delay between delivery attempts."""
    longest_pause_seconds: float = Field(default=60, gt=0, le=3_600)
    """Maximum backoff for an endpoint whose deliveries keep failing."""


class HookSettings(Section):
    """A deployment-wide hook, which applies to every run that a worker executes."""

    name: str
    when: tuple[str, ...]
    command: tuple[str, ...] | None = None
    """The program and its arguments, run without a shell."""
    url: str | None = None
    timeout_seconds: float = 10

    @field_validator("command", mode="before")
    @classmethod
    def _split_command(cls, value: object) -> object:
        return shlex.split(value) if isinstance(value, str) else value


class ScheduleSettings(Section):
    """Cron scheduler settings."""

    look_seconds: float = Field(default=1, gt=0, le=15)
    """How often the leader polls for due schedules. This determines the precision of fire times."""
    catch_up_seconds: float = Field(default=60, ge=1, le=86_400)
    """Maximum delay after which the latest missed fire time still produces a run."""


class WatchSettings(Section):
    """Settings for watched repositories."""

    poll_seconds: float = Field(default=30, ge=1, le=600)
    """How often the leader polls each watched repository. Among many repositories, quiet ones are polled less often."""
    console_url: str | None = Field(default=None, pattern=r"^https?://[^\s()@]+$")
    """Address at which people reach the API, for the links on forges and in webhooks. Defaults to `api_url`."""


class MailSettings(Section):
    """Mailbox and message settings."""

    default_ttl_seconds: float = Field(default=86_400, ge=0)
    """Default mailbox TTL. Use 0 to keep mailboxes until they are deleted."""
    max_ttl_seconds: float = Field(default=2_592_000, gt=0)
    """Maximum TTL that can be requested for a mailbox or message."""
    max_payload_bytes: int = Field(default=1_048_576, ge=1, le=67_108_864)
    """Maximum message payload. The default of 1 MiB matches NATS servers."""
    max_messages: int = Field(default=10_000, ge=1)
    """Maximum messages per mailbox. Further messages are rejected."""
    max_mailboxes: int = Field(default=100_000, ge=1)
    """Maximum mailboxes per workspace, not counting session mailboxes and expired ones."""
    session_messages: int = Field(default=256, ge=1)
    """Maximum unsettled messages per session. Further messages are rejected."""
    message_ttl_seconds: float = Field(default=3_600, gt=0)
    """Default TTL of messages for agents, counted from the end of any delay."""
    dedup_seconds: float = Field(default=300, gt=0, le=604_800)
    """How long deduplication keys are kept."""
    lease_seconds: float = Field(default=30, gt=0, le=3_600)
    """How long a queue group member holds a message before it can be redelivered."""
    max_attempts: int = Field(default=5, ge=1)
    """Delivery attempts before a message becomes a dead letter."""
    sweep_seconds: float = Field(default=1, gt=0, le=15)
    """Interval between checks for expired mailboxes, messages and leases."""
    wake_pause_seconds: float = Field(default=5, ge=0)
    """Minimum interval between starts of an agent for messages. Delayed, redriven and missed steer messages use 5."""
    wake_failures: int = Field(default=3, ge=1)
    """Consecutive failures after which a session's automatic wakes are disabled."""
    overdue_seconds: float = Field(default=60, gt=0)
    """Report a message as overdue if it is queued this long while its recipient is ready."""

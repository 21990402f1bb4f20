"""Definitions of all OAH metrics.

A label is either closed, with a fixed set of values, or open, with values that depend on configuration (lanes, route
templates). Open values beyond `MAX_OPEN_LABEL_VALUES` are reported as `other`. IDs are never used as labels. Durations
are in seconds and sizes in bytes.

Gauges marked "leader" are read from SQL or Redis and exposed only by the leader.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from oah.core.model.question import DialogKind
from oah.core.policy.retention import RetentionKind
from oah.core.policy.retry import ERROR_CODE_LABELS
from oah.core.policy.wait_reasons import WaitCode


class Kind(StrEnum):
    """Prometheus metric type."""

    COUNTER = "counter"
    GAUGE = "gauge"
    HISTOGRAM = "histogram"


@dataclass(frozen=True, slots=True)
class Metric:
    """A metric definition. `labels` maps each label to its allowed values, or to None if any value is allowed."""

    name: str
    kind: Kind
    help: str
    labels: Mapping[str, frozenset[str] | None] = field(default_factory=dict)
    buckets: tuple[float, ...] = ()


def of(*values: str) -> frozenset[str]:
    """Return the set of allowed values for a label."""
    return frozenset(values)


def counter(name: str, help_: str, /, **labels: frozenset[str] | None) -> Metric:
    """Define a counter. Trailing underscores are stripped from label names."""
    return Metric(name, Kind.COUNTER, help_, {key.rstrip("_"): values for key, values in labels.items()})


def gauge(name: str, help_: str, /, **labels: frozenset[str] | None) -> Metric:
    """Define a gauge. Trailing underscores are stripped from label names."""
    return Metric(name, Kind.GAUGE, help_, {key.rstrip("_"): values for key, values in labels.items()})


def histogram(name: str, help_: str, buckets: tuple[float, ...], /, **labels: frozenset[str] | None) -> Metric:
    """Define a histogram with the given upper bucket bounds. Trailing underscores are stripped from label names."""
    return Metric(name, Kind.HISTOGRAM, help_, {key.rstrip("_"): values for key, values in labels.items()}, buckets)


CLASS = of("interactive", "subagent", "background")
QUANTILE = of("0.5", "0.95")

POOLS = (
    gauge(
        "oah_pool_load",
        "What waits for a slot plus what runs in one, at least 1 while an agent waits: what to scale by (leader)",
        pool=None,
    ),
    gauge("oah_pool_ready", "Slots that ready sessions would take, without what caps keep out (leader)", pool=None),
    gauge("oah_pool_capped_sessions", "Ready sessions that a cap or a pause keeps out (leader)", pool=None),
    gauge("oah_pool_running", "Slots that running runs take, counted in SQL (leader)", pool=None),
    gauge("oah_pool_waiting", "Runs that wait for an answer, without a slot (leader)", pool=None),
    gauge("oah_pool_slots", "Slots of the workers that take runs (leader)", pool=None),
    gauge("oah_pool_idle_slots", "Those that are free (leader)", pool=None),
    gauge("oah_pool_workers", "Workers that report and do not stop (leader)", pool=None),
    gauge("oah_pool_oldest_wait_seconds", "Age of the longest ready session that may be taken (leader)", pool=None),
    gauge(
        "oah_pool_wait_seconds",
        "How long the runs started in the last five minutes had waited, within 5 % (leader)",
        pool=None,
        quantile=QUANTILE,
    ),
    gauge("oah_ready_runs", "Eligible runs of sessions that nobody owns and nothing holds, counted in SQL (leader)"),
    gauge("oah_locked_ready_sessions", "Sessions with an owner and an eligible run (leader)"),
    gauge("oah_stale_ready_sessions", "Sessions that are offered with nothing to start, by counts (leader)"),
    counter(
        "oah_queue_repairs_total",
        "Sessions whose place in the ready queue was put right, or entries that nothing confirmed",
        by=of("leader", "operator"),
    ),
    gauge("oah_queue_wait_seconds", "The same by class, of all pools (leader)", class_=CLASS, quantile=QUANTILE),
)


SCALING = (
    gauge(
        "oah_scale_units",
        "Workers of a pool: asked for by its target, wanted, on their way out, and reporting (leader)",
        pool=None,
        what=of("size", "desired", "going", "reporting"),
    ),
    counter(
        "oah_scale_decisions_total",
        "Decisions about the size of a pool that were written down, by what came of them",
        pool=None,
        reason=None,
        outcome=of("begun", "scaled", "draining", "held", "overtaken", "failed"),
    ),
    counter("oah_scale_target_failures_total", "Calls of a target that failed", pool=None, target=None),
)


MAX_OPEN_LABEL_VALUES = 200
"""Maximum distinct values of an open label per process. Further values are reported as `other`."""

OTHER = "other"


_CLASS = CLASS
_READY_CLASS = _CLASS | {"resume", "suspect"}
_STATUS = of("completed", "failed", "cancelled", "timed_out")
_WAIT_BUCKETS = (0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 1800, 7200)
_DURATION_BUCKETS = (0.01, 0.05, 0.1, 0.5, 1, 5, 15, 60, 300, 900, 3600, 14400, 86400)
_LATENCY_BUCKETS = (0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5)


_RUNS = (
    counter("oah_runs_submitted_total", "Runs accepted: their rows are committed", class_=_CLASS),
    counter("oah_submits_refused_total", "Submits refused, by the code of the problem", code=None),
    counter(
        "oah_cancels_total", "Cancels asked for, by what they found", result=of("removed", "signalled", "too_late")
    ),
    counter(
        "oah_steers_total",
        "Texts said to working agents, by what became of them",
        delivery=of("delivered", "unverified", "unsupported", "missed"),
    ),
    counter("oah_runs_stopped_total", "Active runs asked to stop for another", on_busy=of("interrupt", "rollback")),
    counter(
        "oah_runs_started_total",
        "Attempts started, by why",
        class_=_READY_CLASS,
        reason=of("first", "recovered", "released", "retried", "requeued", "resumed"),
    ),
    counter(
        "oah_tokens_total",
        "Tokens reported by agents; cached tokens are also counted as input",
        agent=None,
        kind=of("input", "output", "cached"),
    ),
    counter("oah_cost_usd_total", "Cost in US dollars reported by agents", agent=None),
    counter(
        "oah_agent_steps_total",
        "Finished tool and model calls of agents",
        kind=of("tool", "model", "step"),
        outcome=of("completed", "failed", "denied", "timed_out", "abandoned"),
    ),
    counter("oah_runs_settled_total", "Runs that reached a terminal status", status=_STATUS, class_=_READY_CLASS),
    counter(
        "oah_retries_total",
        "Failed attempts that are followed by another, by the error of the attempt",
        reason=ERROR_CODE_LABELS,
    ),
    histogram("oah_run_wait_seconds", "Eligible to started", _WAIT_BUCKETS, class_=_READY_CLASS),
    histogram("oah_run_duration_seconds", "Started to settled, one attempt", _DURATION_BUCKETS, status=_STATUS),
    counter(
        "oah_recoveries_total",
        "Decisions about runs whose owner is gone",
        decision=of("requeued", "failed", "quarantined", "cancelled", "freed"),
    ),
    counter(
        "oah_timeouts_total",
        "Attempts and queued runs that a limit ended, by its code",
        code=of(
            *("run_timeout", "deadline_exceeded", "start_timeout", "idle_timeout", "step_timeout", "model_timeout"),
            "wait_timeout",
        ),
    ),
    counter(
        "oah_questions_total",
        "Questions of agents, by kind: asked of people, answered by them, allowed or denied by a policy",
        kind=of(*DialogKind),
        outcome=of("asked", "answered", "allowed", "denied"),
    ),
    counter(
        "oah_hooks_total",
        "Hooks called around runs, by moment and how it went",
        when=of(*("before_run", "after_run", "on_cancel", "on_completed", "on_failed", "on_cancelled", "on_timed_out")),
        outcome=of("ok", "failed", "timeout", "dropped"),
    ),
    counter("oah_runs_quarantined_total", "Runs set aside after their recovery attempts were spent"),
    counter(
        "oah_writes_refused_total",
        "Writes that the fence in SQL refused; they changed nothing",
        write=of("start", "settle", "release", "event", "step", "wait", "resume", "mark", "recover", "cancel"),
    ),
    gauge("oah_viewers", "Who watches terminals at this process, or types into them", kind=of("read", "write")),
    counter("oah_terminal_skipped_bytes_total", "Terminal output that was left out for slow viewers"),
    counter(
        "oah_output_truncated_total",
        "Output cut at its bound, or by a screen",
        what=of("buffer", "result", "screen"),
    ),
)

_MAINTENANCE = (
    counter(
        "oah_dead_letters_total",
        "Dead letters written, and what became of them",
        kind=of("run", "message", "outbox", "poison"),
        what=of("added", "evicted", "redriven", "purged"),
    ),
    gauge("oah_jobs_queued", "Maintenance jobs that nobody has begun (leader)"),
    gauge("oah_jobs_running", "Maintenance jobs that were begun and are not over (leader)"),
    counter(
        "oah_jobs_total",
        "Maintenance jobs that ended (leader)",
        kind=None,
        outcome=of("completed", "failed", "cancelled"),
    ),
    gauge("oah_dead_letters_now", "Letters that are dead (leader)", kind=of("run", "message", "outbox", "poison")),
    counter(
        "oah_pruned_total",
        "Rows (and recordings) that aged out",
        what=of(*(kind.value for kind in RetentionKind), "directories"),
    ),
)  # fmt: skip

_DISPATCH = (
    counter("oah_claims_total", "Claims sent, by answer", answer=of("ok", "empty", "epoch", "rebuilding", "error")),
    counter("oah_sessions_claimed_total", "Sessions that claims handed out", kind=of("new", "parked")),
    counter(
        "oah_starts_total",
        "What the start statement answered per session",
        answer=of("started", "resumed", "active", "held", "paused", "suspect", "elsewhere", "none", "late", "in_doubt"),
    ),
    counter(
        "oah_reconcile_repairs_total",
        "Sessions and runs found without their place on two looks",
        repair=of("ready", "held", "restored", "freed", "cap", "due", "stale_key"),
    ),
    counter("oah_relay_enqueued_total", "Runs enqueued by the relay instead of by their submit"),
    counter(
        "oah_epochs_minted_total",
        "New epochs, by what made the old one suspect",
        reason=of("first", "missing", "older", "unknown", "server_changed", "slot", "asked"),
    ),
    gauge("oah_epoch_state", "1 for the state the shard is in (leader)", state=of("open", "rebuilding", "suspect")),
    gauge("oah_ready_sessions", "Ready sessions (leader)", lane=None, class_=_READY_CLASS),
    gauge("oah_oldest_ready_age_seconds", "Age of the longest ready session, 0 when none is (leader)"),
    gauge(
        "oah_poison_values", "Values in Redis that could not be read and were set aside, at most 100 a shard (leader)"
    ),
    gauge("oah_queued_runs", "Queued runs, counted in SQL (leader)"),
    gauge("oah_deferred_runs", "Queued runs that wait for their due time (leader)"),
    gauge("oah_active_runs", "Running and waiting runs, counted in SQL (leader)", status=of("running", "waiting_tool")),
    gauge("oah_running_runs_without_heartbeat", "Active runs whose mark is older than a lease (leader)"),
    gauge("oah_cancels_unheeded", "Active runs asked to stop longer ago than killing takes, at most 100 (leader)"),
    gauge("oah_unkillable_sessions", "Sessions held for a process that could not be killed, at most 100 (leader)"),
    gauge(
        "oah_long_waiting_runs",
        "Why the longest waiting of the runs that have been eligible for more than a minute wait, at most 100 (leader)",
        reason=of(*(str(code) for code in WaitCode)),
    ),
    gauge("oah_oldest_waiting_age_seconds", "Age of the longest eligible run, 0 below a minute (leader)"),
    gauge("oah_sessions_without_place", "Of their sessions, those that the broker does not know (leader)"),
    gauge("oah_lane_without_worker_sessions", "Ready sessions of lanes that no live worker takes (leader)", lane=None),
    gauge("oah_leader", "1 in the process that holds the leader lease"),
    gauge("oah_recovery_on_hold", "1 while a stepped clock, a new leader or a returned database holds recovery"),
    gauge("oah_clock_step_seconds", "Last step seen, against CLOCK_BOOTTIME (leader)", clock=of("redis", "database")),
)

_WORKERS = (
    gauge(
        "oah_workers_active",
        "Workers whose heartbeat is fresh (leader)",
        state=of("starting", "idle", "busy", "stopping"),
    ),
    gauge("oah_worker_state", "1 for the state of this worker", state=of("starting", "idle", "busy", "stopping")),
    gauge("oah_worker_cordoned", "1 while this worker takes no new runs"),
    gauge("oah_rollouts_open", "Rolling restarts that go on (leader)"),
    counter("oah_rollouts_total", "Rolling restarts that went to their end", state=of("completed", "failed")),
    gauge("oah_worker_slots", "Slots of this worker that are open"),
    gauge("oah_worker_slots_max", "Slots that it may open: its capacity"),
    gauge("oah_worker_slots_busy", "Slots whose agent is at work"),
    gauge("oah_worker_slots_weight", "Slots that they take, by the weights of their profiles"),
    counter("oah_worker_slots_changes_total", "Slots were opened or closed", direction=of("up", "down")),
    gauge(
        "oah_worker_pressure",
        "1 while the resource is under pressure: no new runs meanwhile",
        resource=of("memory", "load", "disk"),
    ),
    gauge(
        "oah_worker_usage",
        "Memory and disk in use, of what there is; processes that run or want to, per core",
        resource=of("memory", "load", "disk"),
    ),
    gauge("oah_worker_parked", "Parked sessions of this worker"),
    gauge("oah_worker_waiting", "Runs of this worker that wait for an answer, without a slot"),
    gauge("oah_outcomes_unsettled", "Outcomes of ended attempts that are not committed yet"),
    counter(
        "oah_renewals_total",
        "Leases in Redis, per renewal",
        outcome=of("extended", "expired", "lost", "epoch", "error"),
    ),
    counter("oah_marks_total", "Owner rows in SQL, per mark", outcome=of("kept", "lost", "error")),
    gauge("oah_witness_age_seconds", "Age of the last confirmation of this worker", witness=of("renew", "mark")),
    counter("oah_leases_lost_total", "Sessions this worker lost the right to", how=of("told", "deadline", "fenced")),
    counter("oah_leases_returned_total", "Leases of this worker that it did not know and gave back"),
    counter(
        "oah_agents_opened_total",
        "Agents a slot got for an attempt",
        agent=of("warm", "resumed", "fresh", "repaired"),
    ),
    counter(
        "oah_agents_killed_total",
        "Agents whose tree was killed",
        reason=of("deadman", "lost", "cancel", "timeout", "drain", "close", "host_lost", "swept", "unkillable"),
    ),
    counter("oah_agent_host_restarts_total", "PTY hosts started again after they failed"),
)

_EXTERNAL_IO = (
    counter(
        "oah_http_requests_total",
        "HTTP requests answered",
        route=None,
        method=of("GET", "POST", "PATCH", "PUT", "DELETE", "HEAD", "OPTIONS"),
        status=None,
    ),
    histogram(
        "oah_http_request_seconds", "Time to the answer's last byte, streams excepted", _LATENCY_BUCKETS, route=None
    ),
    gauge("oah_streams_open", "Event streams held open"),
    gauge("oah_mail_readers", "Streams of mailboxes held open, and receives that wait for a message"),
    counter(
        "oah_redis_errors_total",
        "Calls that Redis did not answer well",
        kind=of("timeout", "connection", "backpressure", "noscript", "loading", "moved", "other"),
    ),
    counter(
        "oah_sql_errors_total",
        "Transactions that the database did not commit well",
        kind=of("unavailable", "in_doubt", "broken"),
    ),
    counter(
        "oah_webhook_deliveries_total",
        "Tries of webhook deliveries, in the process that sends them",
        outcome=of("delivered", "retried", "failed"),
    ),
    counter(
        "oah_schedule_firings_total",
        "Fire times of schedules, by what came of them (leader)",
        outcome=of("submitted", "skipped", "missed", "refused"),
    ),
    counter(
        "oah_messages_delivered_total",
        "Messages given to agents, by what their terminals showed of it",
        outcome=of("confirmed", "unverified", "failed"),
    ),
    counter(
        "oah_agent_messages_ended_total",
        "What the sweep did to messages for agents (leader)",
        what=of("expired", "dead", "returned"),
    ),
    counter("oah_wakes_repaired_total", "Wakes that were missing, or due again after one that failed (leader)"),
    counter("oah_wakes_stopped_total", "Sessions whose agents messages start no more: too many wakes failed (leader)"),
    gauge("oah_messages_overdue", "Messages queued for long although their recipient is ready (leader)"),
    counter("oah_webhooks_switched_off_total", "Webhooks whose receiver took nothing"),
    gauge("oah_webhook_deliveries_pending", "Deliveries that have not arrived yet (leader)"),
    gauge("oah_webhook_oldest_pending_age_seconds", "Age of the oldest delivery that is pending (leader)"),
    gauge("oah_webhooks_off", "Webhooks that were switched off because nothing was taken (leader)"),
    histogram("oah_script_seconds", "Redis scripts, as the caller waits for them", _LATENCY_BUCKETS, script=None),
    histogram(
        "oah_sql_seconds",
        "Transactions, as the caller waits for them",
        _LATENCY_BUCKETS,
        work=of("hot", "write", "read", "mark"),
    ),
    histogram("oah_batch_size", "Members of a batch of store work", (1, 2, 4, 8, 16, 32, 64, 128), work=None),
)

_MESSAGING = (
    gauge("oah_mailboxes", "Mailboxes that have not expired (leader)"),
    gauge("oah_mailbox_messages", "Messages in them, but for those of sessions (leader)"),
    counter("oah_messages_sent_total", "Messages stored", priority=of("normal", "urgent", "critical")),
    counter("oah_messages_refused_total", "Messages refused, by the code of the problem", code=None),
    counter("oah_messages_leased_total", "Messages handed to members of queue groups"),
    counter("oah_messages_deleted_total", "Messages deleted by somebody"),
    counter("oah_messages_expired_total", "Messages deleted because their time, or their mailbox's, was over"),
    counter("oah_messages_due_total", "Delayed messages that became readable"),
    counter("oah_message_leases_ended_total", "Leases that ended before their messages were done with"),
    counter("oah_mailboxes_expired_total", "Mailboxes that were removed after their end"),
)

_GATEWAY = (
    gauge("oah_gateway_connections", "NATS clients of this gateway"),
    gauge("oah_gateway_subscriptions", "Their subscriptions"),
    counter(
        "oah_gateway_ends_total",
        "Clients that went or were let go, by why",
        reason=of("client", "slow", "stale", "protocol", "refused", "limit", "unavailable", "fault", "stop"),
    ),
    counter(
        "oah_gateway_requests_total",
        "Messages and requests to mailboxes over NATS, by what became of them",
        verb=of(
            *("create", "send", "list", "delete", "fetch", "ack", "query"),
            *("register", "unregister", "report", "discover"),
        ),
        result=of("done", "refused", "failed"),
    ),
    counter(
        "oah_gateway_refusals_total",
        "Subjects that clients may not use, or that say nothing",
        what=of("publish", "subscribe"),
    ),
    counter("oah_gateway_pushed_total", "Messages of mailboxes written to NATS clients"),
    histogram(
        "oah_gateway_send_seconds", "From the publish of a message until it was stored or refused", _LATENCY_BUCKETS
    ),
)

_BUS = (
    counter(
        "oah_bus_sent_total",
        "Bus messages that entered an outbox state",
        state=of("acked", "retry_scheduled", "dlq", "expired"),
    ),
    counter(
        "oah_bus_received_total",
        "Bus deliveries, by inbox state. Entries that another relay stored first count as duplicates",
        state=of("received", "consumed", "duplicate_suppressed", "rejected"),
    ),
    counter("oah_bus_resent_total", "Bus messages sent again because the broker may have lost them"),
    gauge("oah_bus_open_requests", "Accepted bus requests that have no response yet (every relay)"),
    gauge("oah_bus_undelivered_messages", "Bus messages that their receiver has not read (every relay)"),
    gauge("oah_bus_oldest_undelivered_seconds", "Age of the oldest undelivered bus message (every relay)"),
    gauge("oah_bus_dlq_messages", "Bus messages that wait for a redrive (every relay)"),
)

_PROCESS = (
    gauge(
        "oah_build_info",
        "Always 1",
        version=None,
        process=of("api", "worker", "controller", "jobs", "gateway", "relay", "demo", "test"),
    ),
    counter("oah_loop_passes_total", "Passes of long-lived loops", loop=None),
    counter("oah_loop_failures_total", "Passes that a dependency's absence ended", loop=None),
    histogram("oah_loop_pass_seconds", "Duration of a pass", _LATENCY_BUCKETS, loop=None),
)

METRICS: tuple[Metric, ...] = (
    *_RUNS,
    *_MAINTENANCE,
    *_DISPATCH,
    *_WORKERS,
    *POOLS,
    *SCALING,
    *_EXTERNAL_IO,
    *_MESSAGING,
    *_GATEWAY,
    *_BUS,
    *_PROCESS,
)

STANDARD: frozenset[str] = frozenset(
    {
        "process_cpu_seconds_total",
        "process_max_fds",
        "process_open_fds",
        "process_resident_memory_bytes",
        "process_start_time_seconds",
        "process_virtual_memory_bytes",
        "up",
    }
)
"""Series added by the client library or the scraper, which dashboards may also use."""

TABLE: Mapping[str, Metric] = {metric.name: metric for metric in METRICS}


def exposed_names(metrics: Iterable[Metric] = METRICS) -> frozenset[str]:
    """Return all queryable series names, including each histogram's `_bucket`, `_sum` and `_count`."""
    names = set(STANDARD)
    for metric in metrics:
        if metric.kind is Kind.HISTOGRAM:
            names |= {f"{metric.name}_bucket", f"{metric.name}_sum", f"{metric.name}_count"}
        else:
            names.add(metric.name)
    return frozenset(names)

"""Queues, waits and recovery."""

from grafana.layout import dashboard
from grafana.panels import bars, faults, lines, stat
from grafana.queries import current, leader_count, p95, per_minute, total_rate

_WAITS = total_rate("oah_finished_run_wait_seconds_bucket", "le, pool")

DASHBOARD = dashboard(
    "oah-queues",
    "queues and runs",
    [
        stat("Queued runs", "Queued runs, even if delayed or paused.", current("max(oah_queued_runs)")),
        stat("Ready sessions", "Sessions in the ready queue in Redis.", leader_count("sum(oah_ready_sessions)")),
        stat("Active runs", "Runs that are running or waiting for an answer.", current("sum(oah_active_runs)")),
        stat(
            "Runs without heartbeat",
            "Active runs whose worker has been silent for a lease. The leader should recover them at once.",
            current("max(oah_running_runs_without_heartbeat)"),
            colors={0: "green", 1: "red"},
        ),
    ],
    [
        lines(
            "Backlog",
            "Queued runs, those that are due in idle sessions, and those that are due later.",
            {"queued": "max(oah_queued_runs)", "ready": "max(oah_ready_runs)", "delayed": "max(oah_deferred_runs) > 0"},
        ),
        bars(
            "Ready sessions by lane",
            "Shows which pool and profile the backlog needs.",
            {"{{lane}} {{class}}": "max by (lane, class) (oah_ready_sessions)"},
        ),
        bars(
            "Wait reasons",
            "Why runs have waited for over a minute. It covers the oldest 100.",
            {"{{reason}}": "max by (reason) (oah_long_waiting_runs)"},
        ),
    ],
    [
        lines(
            "Wait of finished runs, 95th percentile",
            "The time in the queue, including time behind the session's earlier runs, a cap or a pause.",
            {"{{pool}}": f"histogram_quantile(0.95, {_WAITS}) >= 0"},
            unit="s",
        ),
        lines(
            "Attempt duration, 95th percentile",
            "Quick failures point to the setup, and slow ones to the task.",
            {"{{status}}": p95("oah_run_duration_seconds", "status")},
            unit="s",
        ),
        bars(
            "Submits and stops per minute",
            "What callers ask for.",
            {
                "submit {{class}}": per_minute("oah_runs_submitted_total", "class"),
                "cancel": per_minute("oah_cancels_total"),
                "{{on_busy}}": per_minute("oah_runs_stopped_total", "on_busy"),
            },
        ),
    ],
    [
        faults(
            "Refusals, retries and timeouts per minute",
            "Submits that were rejected, and attempts that did not succeed.",
            {
                "refused: {{code}}": per_minute("oah_submits_refused_total", "code"),
                "returned: {{cause}}": per_minute("oah_runs_returned_total", "cause"),
                "retry: {{reason}}": per_minute("oah_retries_total", "reason"),
                "{{code}}": per_minute("oah_timeouts_total", "code"),
            },
        ),
        faults(
            "Stuck work",
            "Sessions and runs that will not move by themselves. `oah doctor` names them.",
            {
                "no worker for {{lane}}": "max by (lane) (oah_lane_without_worker_sessions)",
                "cancel ignored": "max(oah_cancels_unheeded)",
                "unkillable": "max(oah_unkillable_sessions)",
                "missing from Redis": "max(oah_sessions_without_place)",
                "stale in Redis": "max(oah_stale_ready_sessions)",
                "unreadable in Redis": "max(oah_poison_values)",
            },
        ),
        faults(
            "Lost runs per minute",
            "What became of the runs whose worker was lost.",
            {
                "{{decision}}": per_minute('oah_recoveries_total{decision!="quarantined"}', "decision"),
                "quarantined in {{pool}}": f"60 * {total_rate('oah_finished_runs_quarantined_total', 'pool')}",
            },
        ),
    ],
    [
        bars(
            "Repairs per minute",
            "Corrections of Redis from SQL, and late writes that fencing refused. They should follow only an outage.",
            {
                "{{repair}}": per_minute("oah_reconcile_repairs_total", "repair"),
                "rebuild: {{reason}}": per_minute("oah_epochs_minted_total", "reason"),
                "fenced {{write}}": per_minute("oah_writes_refused_total", "write"),
            },
        ),
        faults(
            "Dead letters",
            "Unresolved dead letters. Evicted ones cannot be redriven.",
            {
                "{{kind}}": "max by (kind) (oah_dead_letters_now)",
                "evicted per minute": per_minute('oah_dead_letters_total{what="evicted"}'),
            },
        ),
        bars(
            "Maintenance",
            "Jobs such as a bulk requeue, and the pause of recovery after a new leader or a clock jump.",
            {
                "queued jobs": "max(oah_jobs_queued)",
                "running jobs": "max(oah_jobs_running)",
                "recovery on hold": "max(oah_recovery_on_hold)",
            },
        ),
    ],
)

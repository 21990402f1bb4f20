"""The overview: whether runs succeed, how long they wait, capacity, problems and cost."""

from grafana.layout import dashboard
from grafana.panels import bars, faults, lines, linked, stat, table, wide
from grafana.queries import current, current_total, growth, leader_count, total_rate

_COMPLETED = growth('oah_finished_runs_total{outcome="completed"}')
_FAILED = growth('oah_finished_runs_total{outcome=~"task_failed|platform_failed"}')
_PLATFORM_FAILED = growth('oah_finished_runs_total{outcome="platform_failed"}')
_FINISHED = growth('oah_finished_runs_total{outcome!="cancelled"}')
_LONGEST_WAIT = leader_count(
    'max(oah_pool_oldest_wait_seconds or label_replace(oah_held_wait_seconds, "pool", "(held)", "", ""))'
)
_OBJECTIVE = {0: "red", 0.99: "green"}

_PROBLEMS = current(
    "max by (kind, culprit, cause, workspace, pool) (oah_problem_runs)"
    ' or on () label_replace(0 * max(oah_problems), "kind", "none", "", "")'
)
_PROBLEM_TEXTS = {
    "broken_worker": "A worker cannot run its agent",
    "rejected_key": "The provider rejects a key",
    "provider_outage": "A model provider is unavailable",
    "repository_credential": "A repository rejects its credential",
    "repository_outage": "A git server is unavailable",
    "silent_runs": "Active runs make no progress",
    "failing_pool": "A pool's runs keep failing",
    "quarantine": "Runs are in quarantine",
    "flood": "One workspace floods the queue",
    "lost_pod": "A pod takes no runs",
    "no_workers": "Runs have no worker",
    "worker_pressure": "A worker is short of a resource",
    "stalled_session": "A session is stalled",
    "session_held": "Sessions are held for missing files",
    "long_waits": "Runs wait long for a slot",
    "dead_letters": "Messages could not be delivered",
    "broker_unavailable": "Redis is unavailable",
    "no_leader": "No controller leads",
    "stalled_schedule": "A schedule produces no runs",
    "wake_chain": "Sessions keep waking each other",
    "undeleted_files": "A session's files cannot be deleted",
    "unknown": "Unknown: no leader reports problems",
}

DASHBOARD = dashboard(
    "oah-overview",
    "overview",
    [
        stat(
            "Success rate",
            "The share of finished runs that completed in the time range, without cancelled runs.",
            current(f"{_COMPLETED} / {_FINISHED} or vector(NaN)"),
            unit="percentunit",
            colors={0: "red", 0.75: "orange", 0.95: "green"},
        ),
        stat("Completed runs", "Runs that completed in the time range.", current_total(_COMPLETED)),
        stat(
            "Failed runs",
            "Runs that failed or timed out in the time range, even if they were requeued later.",
            current_total(_FAILED),
            colors={0: "green", 1: "red"},
        ),
        stat("Queued runs", "Queued runs of all pools, even if delayed or paused.", current("max(oah_queued_runs)")),
        stat(
            "Longest wait",
            "The longest current wait for a free slot or a circuit breaker. Capped and paused runs do not count.",
            _LONGEST_WAIT,
            unit="s",
            colors={0: "green", 60: "orange", 300: "red"},
        ),
        stat(
            "Free slots",
            "Free slots of the workers that accept runs.",
            leader_count("sum(max by (pool) (oah_pool_idle_slots))"),
            colors={0: "orange", 1: "green"},
        ),
        linked(
            "oah-usage",
            stat(
                "Cost",
                "The cost of all pools' model requests in the time range.",
                current_total(growth("oah_usage_cost_usd_total")),
                unit="currencyUSD",
            ),
        ),
    ],
    [
        wide(
            table(
                "What is wrong",
                "The server's list of problems. `oah doctor` prints the commands that cure each.",
                f'({_PROBLEMS}) or on () label_replace(vector(NaN), "kind", "unknown", "", "")',
                {
                    "kind": "Problem",
                    "culprit": "Culprit",
                    "cause": "Cause",
                    "workspace": "Workspace",
                    "pool": "Pool",
                    "Value": "Runs",
                },
                states={"none": ("No problems", "green")}
                | {kind: (text, "red") for kind, text in _PROBLEM_TEXTS.items()},
            ),
            shares=6,
        ),
        stat(
            "Held runs",
            "Queued runs that circuit breakers hold, because they would fail.",
            leader_count("max(oah_held_runs)"),
            colors={0: "green", 1: "orange"},
        ),
        stat(
            "Hold ends in",
            "The time until the first held run starts anyway, or 0. `oah pause` keeps the runs queued for longer.",
            leader_count("max(oah_hold_remaining_seconds)"),
            unit="s",
        ),
        wide(
            table(
                "Firing alerts",
                "The alerts that this Prometheus fires for the deployment. Each has a runbook.",
                'count by (alertname, severity) (ALERTS{alertstate="firing"})'
                ' or on () label_replace(0 * group(oah_build_info), "alertname", "none", "", "")',
                {"alertname": "Alert", "severity": "Severity", "Value": "Count"},
                states={"none": ("None", "transparent")},
            ),
            shares=4,
        ),
    ],
    [
        linked(
            "oah-queues",
            bars(
                "Finished runs per minute",
                "A task fails by itself or by its caller's settings. Workers and dependencies are the platform.",
                {"{{outcome}}": f"60 * {total_rate('oah_finished_runs_total', 'outcome')}"},
            ),
        ),
        linked(
            "oah-queues",
            lines(
                "Longest wait by pool",
                "The wait for a free slot. If it keeps rising, the pool is too small or its slots are stuck.",
                {
                    "{{pool}}": "max by (pool) (oah_pool_oldest_wait_seconds)",
                    "held by a breaker": "max(oah_held_wait_seconds)",
                },
                unit="s",
            ),
        ),
        linked(
            "oah-fleet",
            lines(
                "Capacity and demand",
                "The slots of workers that accept runs, the slots in use, and those that ready runs need.",
                {
                    "slots": "sum(max by (pool) (oah_pool_slots))",
                    "needed by ready runs": "sum(max by (pool) (oah_pool_ready))",
                    "in use": "sum(max by (pool) (oah_pool_running))",
                },
            ),
        ),
    ],
    [
        wide(
            linked(
                "oah-agents",
                faults(
                    "Failures in the last 15 minutes",
                    "Failed runs by pool and error code. A requeued run leaves this count.",
                    {"{{pool}}: {{code}}": "max by (pool, code) (oah_recent_failed_runs)"},
                ),
            )
        ),
        stat(
            "Objective: no platform failure",
            "The share of finished runs in the time range that the platform did not fail. The objective is 99%.",
            current(f"1 - {_PLATFORM_FAILED} / {_FINISHED} or vector(NaN)"),
            unit="percentunit",
            colors=_OBJECTIVE,
        ),
        stat(
            "Objective: start in time",
            "The share of the time range in which no run had waited over a minute for a slot or a circuit "
            "breaker. The objective is 99%.",
            current(f"avg_over_time((({_LONGEST_WAIT}) <= bool 60)[$__range:])"),
            unit="percentunit",
            colors=_OBJECTIVE,
        ),
        wide(
            linked(
                "oah-usage",
                bars(
                    "Cost per hour",
                    "The rate of spending of the five workspaces that spend most.",
                    {"{{workspace}}": f"3600 * topk(5, {total_rate('oah_usage_cost_usd_total', 'workspace')})"},
                    unit="currencyUSD",
                ),
            )
        ),
    ],
)

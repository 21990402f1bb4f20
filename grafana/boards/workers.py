"""The health of single workers. Each graph by worker shows the ten highest."""

from grafana.layout import dashboard
from grafana.panels import bars, faults, lines, stat
from grafana.queries import by_worker, leader_count, per_minute

DASHBOARD = dashboard(
    "oah-workers",
    "workers and agents",
    [
        stat("Workers", "Live workers that are not stopping.", leader_count("sum(max by (pool) (oah_pool_workers))")),
        stat(
            "Warm agents", "Idle sessions of all pools that keep their agent.", leader_count("sum(oah_worker_parked)")
        ),
        stat(
            "Cordoned workers",
            "Workers of all pools that were told to take no runs.",
            leader_count("sum(oah_worker_cordoned)"),
            colors={0: "text", 1: "orange"},
        ),
    ],
    [
        bars("Busy slots", "The ten busiest workers.", {"{{worker}}": by_worker("oah_worker_slots_busy")}),
        faults(
            "Workers that refuse runs",
            "Each resumes by itself once its resource is free or its check passes.",
            {
                "{{worker}}: {{resource}} pressure": by_worker("oah_worker_pressure"),
                "{{worker}}: {{check}} check": by_worker("oah_worker_check_failed"),
            },
        ),
        lines(
            "Memory and disk in use",
            "The ten fullest. A worker stops taking runs near its limit.",
            {"{{worker}} {{resource}}": by_worker('oah_worker_usage{resource=~"memory|disk"}')},
            unit="percentunit",
        ),
    ],
    [
        faults(
            "Time without confirmed ownership",
            "`renew` is Redis, and `mark` is SQL. A worker kills its agents if both fail for a lease.",
            {"{{worker}} {{witness}}": by_worker("oah_witness_age_seconds")},
            unit="s",
        ),
        faults(
            "Unsafe workers",
            "Workers with results that are not in SQL yet, or whose sessions can read each other's files.",
            {
                "{{worker}}: unrecorded results": by_worker("oah_outcomes_unsettled"),
                "{{worker}}: no isolation": by_worker("oah_worker_unisolated"),
            },
        ),
        faults(
            "Worker faults per minute",
            "Agents that were killed for a fault, and other failures inside the workers of all pools.",
            {
                "killed: {{reason}}": per_minute('oah_agents_killed_total{reason!~"cancel|close|drain"}', "reason"),
                "lease lost: {{how}}": per_minute("oah_leases_lost_total", "how"),
                "PTY host restart": per_minute("oah_agent_host_restarts_total"),
                "hook {{when}}": per_minute('oah_hooks_total{outcome!="ok"}', "when"),
                "truncated {{what}}": per_minute("oah_output_truncated_total", "what"),
            },
        ),
    ],
    [
        bars(
            "Agent starts per minute",
            "A warm agent starts fastest. Many resumed ones mean that sessions move or are evicted.",
            {"{{agent}}": per_minute("oah_agents_opened_total", "agent")},
        ),
        lines(
            "CPU of the worker process",
            "Without its agents. Near one core, add workers instead of slots.",
            {"{{worker}}": by_worker("rate(process_cpu_seconds_total[$__rate_interval])")},
            unit="percentunit",
        ),
        lines(
            "Memory of the worker process",
            "Without its agents. It should level off.",
            {"{{worker}}": by_worker("process_resident_memory_bytes")},
            unit="bytes",
        ),
    ],
)

"""Pools, autoscaling and rolling restarts."""

from grafana.layout import dashboard
from grafana.panels import bars, faults, lines, stat
from grafana.queries import leader_count, per_minute

DASHBOARD = dashboard(
    "oah-fleet",
    "fleet and scaling",
    [
        stat("Slots", "Slots of workers that accept runs.", leader_count("sum(max by (pool) (oah_pool_slots))")),
        stat("Slots in use", "Slots of running runs.", leader_count("sum(max by (pool) (oah_pool_running))")),
        stat("Rolling restarts", "Restarts in progress in all pools.", leader_count("max(oah_rollouts_open)")),
    ],
    [
        lines(
            "Load and slots",
            "Autoscaling follows the load. It has a gap while it is uncertain, as after a rebuild of Redis.",
            {"{{pool}} slots": "max by (pool) (oah_pool_slots)", "{{pool}} load": "max by (pool) (oah_pool_load)"},
        ),
        bars(
            "Work by state",
            "More workers help only the ready work.",
            {
                "{{pool}} running": "max by (pool) (oah_pool_running)",
                "{{pool}} ready": "max by (pool) (oah_pool_ready)",
                "{{pool}} waiting for an answer": "max by (pool) (oah_pool_waiting)",
                "{{pool}} capped or paused": "max by (pool) (oah_pool_capped_sessions)",
            },
        ),
        lines(
            "Wait by class, 95th percentile",
            "The runs of all pools that started in the last five minutes. Interactive runs should wait least.",
            {"{{class}}": 'max by (class) (oah_queue_wait_seconds{quantile="0.95"})'},
            unit="s",
        ),
    ],
    [
        lines(
            "Pool size",
            "Live workers, the number that autoscaling wants, and those that it is removing.",
            {
                "{{pool}} workers": "max by (pool) (oah_pool_workers)",
                "{{pool}} {{what}}": 'max by (pool, what) (oah_scale_units{what=~"desired|going"}) > 0',
            },
        ),
        bars(
            "Scaling decisions per minute",
            "`oah controller decisions` explains each.",
            {"{{pool}} {{reason}} {{outcome}}": per_minute("oah_scale_decisions_total", "pool, reason, outcome")},
        ),
        faults(
            "Fleet faults",
            "Pools whose pods cannot start, and the other failures per minute.",
            {
                "{{pool}}: pods cannot start": "max by (pool) (oah_pods_cannot_start)",
                "{{pool}}: call to {{target}}": per_minute("oah_scale_target_failures_total", "pool, target"),
                "{{pool}}: pod ended, {{cause}}": per_minute("oah_dead_pods_total", "pool, cause"),
                "rolling restart": per_minute('oah_rollouts_total{state="failed"}'),
            },
        ),
    ],
)

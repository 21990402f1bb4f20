"""The API, Redis, SQL, background work and webhooks."""

from grafana.layout import dashboard
from grafana.panels import bars, faults, lines, stat
from grafana.queries import current, mean, p95, per_minute, rate

_SERVERS = 'on (job, instance) group_left (process) oah_build_info{process!="worker"}'

DASHBOARD = dashboard(
    "oah-stores",
    "API, stores and webhooks",
    [
        stat("Targets down", "Processes that cannot be scraped.", "sum(1 - up)", colors={0: "green", 1: "red"}),
        stat("Open streams", "Event streams that clients follow.", "sum(oah_streams_open)"),
        stat("Pending webhooks", "Deliveries that have not succeeded.", current("max(oah_webhook_deliveries_pending)")),
        stat(
            "Oldest pending webhook",
            "The age of the oldest of those deliveries.",
            current("max(oah_webhook_oldest_pending_age_seconds)"),
            unit="s",
            colors={0: "green", 3600: "red"},
        ),
        stat(
            "Disabled webhooks",
            "Webhooks that were turned off after repeated failures.",
            current("max(oah_webhooks_off)"),
            colors={0: "green", 1: "red"},
        ),
    ],
    [
        bars(
            "API requests",
            "Requests by status, without health checks and scrapes.",
            {"{{status}}": rate('oah_http_requests_total{route=~"/v1/.*"}', "status")},
            unit="reqps",
        ),
        lines(
            "Slowest routes, 95th percentile",
            "The three slowest routes. Those that wait for a run are slow by design.",
            {"{{route}}": f"topk(3, {p95('oah_http_request_seconds', 'route')})"},
            unit="s",
        ),
        bars(
            "Webhook attempts per minute",
            "A delivery fails after its last retry.",
            {"{{outcome}}": per_minute("oah_webhook_deliveries_total", "outcome")},
        ),
    ],
    [
        lines(
            "Mean store latency",
            "Measured by the callers. `hot` transactions submit, start and settle runs.",
            {"Redis": mean("oah_script_seconds", ""), "SQL {{work}}": mean("oah_sql_seconds", "work")},
            unit="s",
        ),
        lines(
            "Store calls",
            "Shows whether a slow store has more work.",
            {"Redis": rate("oah_script_seconds_count"), "SQL": rate("oah_sql_seconds_count")},
            unit="ops",
        ),
        faults(
            "Store errors per minute",
            "Failed calls and refused logins of all processes.",
            {
                "Redis {{kind}}": per_minute('oah_redis_errors_total{kind!="noscript"}', "kind"),
                "SQL {{kind}}": per_minute("oah_sql_errors_total", "kind"),
            },
        ),
    ],
    [
        lines(
            "PostgreSQL connections",
            "The connections of all applications, and the server's limit. SQLite has none.",
            {"{{kind}}": "max by (kind) (oah_sql_connections)"},
        ),
        faults(
            "Failed background passes per minute",
            "The process's log names the dependency that failed.",
            {"{{loop}}": per_minute("oah_loop_failures_total", "loop")},
        ),
        faults(
            "Overdue work of the leader",
            "Duties that are over a minute late, and records that expired over an hour ago.",
            {
                "{{duty}}": "max by (duty) (oah_duty_delay_seconds > 60)",
                "retention of {{what}}": "max by (what) (oah_retention_overdue_seconds > 3600)",
            },
            unit="s",
        ),
    ],
    [
        lines(
            "CPU of the servers",
            "The busiest process of each kind. One process can use about one core.",
            {"{{process}}": f"max by (process) (rate(process_cpu_seconds_total[$__rate_interval]) * {_SERVERS})"},
            unit="percentunit",
        ),
        lines(
            "Memory of the servers",
            "The largest process of each kind. It should level off.",
            {"{{process}}": f"max by (process) (process_resident_memory_bytes * {_SERVERS})"},
            unit="bytes",
        ),
        bars(
            "Deleted by retention per minute",
            "Large deletions add load to the stores.",
            {"{{what}}": per_minute("oah_pruned_total", "what")},
        ),
    ],
)

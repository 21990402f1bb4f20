"""Providers, the phases of attempts, and sessions' files."""

from grafana.layout import dashboard
from grafana.panels import bars, faults, lines, stat
from grafana.queries import by_worker, current, current_total, growth, leader_count, mean, p95, per_minute, rate

_STARTUP_PHASES = rate('oah_run_startup_phase_seconds_total{kind="new"}', "phase")
_STARTUPS = rate('oah_run_startup_seconds_count{kind="new"}')

DASHBOARD = dashboard(
    "oah-agents",
    "agent work",
    [
        stat("Sleeping runs", "Runs that wait for an answer without a process.", current("max(oah_sleeping_runs)")),
        stat(
            "Sessions with unsaved work",
            "Open sessions whose last snapshot or checkpoint failed. Keep their workers' disks.",
            current("max(oah_unsaved_sessions)"),
            colors={0: "green", 1: "red"},
        ),
        stat(
            "Runs that lost files",
            "Runs that finished in the time range without files that their session had before.",
            current_total(growth("oah_finished_runs_lost_files_total")),
            colors={0: "green", 1: "red"},
        ),
        stat(
            "Failing watches",
            "Watched repositories whose last poll failed.",
            leader_count('max(oah_watched_repositories{state="failing"})'),
            colors={0: "green", 1: "red"},
        ),
    ],
    [
        bars(
            "Provider responses per minute",
            "Only sessions that use the worker's proxy count.",
            {"{{origin}} {{outcome}}": per_minute("oah_provider_responses_total", "origin, outcome")},
        ),
        lines(
            "Provider latency, 95th percentile",
            "The time until a provider's response headers reach the worker's proxy.",
            {"{{origin}}": p95("oah_provider_latency_seconds", "origin")},
            unit="s",
        ),
        bars(
            "Agent calls and questions per minute",
            "Active runs without any calls may hang.",
            {
                "{{kind}} {{outcome}}": per_minute("oah_agent_steps_total", "kind, outcome"),
                "question {{outcome}}": per_minute("oah_questions_total", "outcome"),
            },
        ),
    ],
    [
        lines(
            "Wait for the first prompt, 95th percentile",
            "The time from a submit until the started agent gets its prompt or command.",
            {"{{kind}} session": p95("oah_run_startup_seconds", "kind")},
            unit="s",
        ),
        bars(
            "Phases of a new session's wait",
            "The mean time of each phase before the first prompt.",
            {"{{phase}}": f"{_STARTUP_PHASES} / scalar({_STARTUPS} > 0)"},
            unit="s",
        ),
        bars(
            "Use of spare directories per minute",
            "New sessions with a repository. They start sooner if they can use a spare directory.",
            {"{{outcome}}": per_minute("oah_spare_claims_total", "outcome")},
        ),
    ],
    [
        bars(
            "Mean time of each phase",
            "Where attempts spend their time, without waits for an answer.",
            {"{{phase}}": mean("oah_attempt_phase_seconds", "phase")},
            unit="s",
        ),
        bars(
            "Checkpoint age",
            "The most work of a running turn that the loss of its worker would undo.",
            {"oldest": "max(oah_checkpoint_age_seconds)"},
            unit="s",
        ),
        faults(
            "Files at risk",
            "Sessions whose files may not survive the loss of a disk.",
            {
                "on a damaged base": "max(oah_sessions_on_damaged_bases)",
                "only on {{worker}}": by_worker("oah_worker_holds_unsaved"),
                "failed saves per minute": per_minute("oah_session_archive_failures_total"),
            },
        ),
    ],
)

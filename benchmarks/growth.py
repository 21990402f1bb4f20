"""Measure how the cost of common operations changes with the number of queued runs."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from statistics import median

import httpx
import psycopg

from benchmarks.deployment import Deployment, deploy, seconds, wait_until
from benchmarks.report import Report, at_most, describe_machine, progress, table
from benchmarks.workload import PAYLOAD


def measure(*, quick: bool) -> Report:
    """Measure at a small and a large backlog, both submitted through the API."""
    small, large, samples = (500, 2_000, 5) if quick else (10_000, 1_000_000, 100)
    with deploy(OAH_LIMITS__QUEUED_PER_WORKSPACE=str(2 * large)) as deployment:
        deployment.client.pause("all")
        sessions = deployment.create_sessions(small // 5)
        deployment.submit(sessions, small)
        before = _measure_operations(deployment, sessions[:samples])

        progress(f"submits of {large:,} runs")
        added, empty = large - deployment.client.queue()["runs"]["queued"], _stored_bytes(deployment)
        deployment.submit(sessions, added, batch_size=1_000)
        sql, redis = ((now - then) / added for now, then in zip(_stored_bytes(deployment), empty, strict=True))
        after = _measure_operations(deployment, sessions[:samples])

        with psycopg.connect(deployment.env.database) as other_client:
            other_client.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM workspaces")
            deployment.submit(sessions, small)
            with_snapshot = _execution_ms(deployment, duration=1 if quick else 10)
    rows = [(name, before[name], after[name], at_most(after[name] / before[name], 1.5, "×")) for name in before]
    sections = (
        table(["Milliseconds", f"{small:,} queued", f"{large:,} queued", "Ratio and target"], rows),
        f"A queued run took {sql:,.0f} bytes in PostgreSQL and {redis:,.0f} in Valkey.",
        f"While another client held an old snapshot, claim, start and settle took {with_snapshot:.2f} ms per run.",
        describe_machine(),
    )
    return Report("\n\n".join(sections))


def _measure_operations(deployment: Deployment, sessions: Sequence[str]) -> dict[str, float]:
    progress("submit, list, metrics and claim")
    client = deployment.client
    with psycopg.connect(deployment.env.database, autocommit=True) as connection:
        connection.execute("VACUUM ANALYZE")  # Otherwise autovacuum would run during some of the samples.

    def median_ms(call: Callable[[str], object]) -> float:
        return median(seconds(call, session) for session in sessions) * 1e3

    with httpx.Client(base_url=deployment.controller_url, trust_env=False) as controller:
        return {
            "Submit one run": median_ms(lambda session: client.submit(session, PAYLOAD)),
            "List 50 runs": median_ms(lambda _: client.runs(limit=50)),
            "Scrape the controller's `/metrics`": median_ms(lambda _: controller.get("/metrics").raise_for_status()),
            "Claim, start and settle, per run at 16 slots": _execution_ms(deployment, duration=2),
        }


def _execution_ms(deployment: Deployment, *, duration: float) -> float:
    """Execute runs for about `duration` seconds, and return the time per run by the database's clock."""
    query = deployment.env.query
    recent = f"FROM runs WHERE ended_at > '{query('SELECT now()')[0][0]}' AND status = 'completed'"
    with deployment.worker(16):
        deployment.client.resume("all")
        wait_until(lambda: query(f"SELECT count(*) {recent}")[0][0])
        time.sleep(duration)
        deployment.client.pause("all")
    return float(query(f"SELECT extract(epoch FROM max(ended_at) - min(started_at)) * 1000 / count(*) {recent}")[0][0])


def _stored_bytes(deployment: Deployment) -> tuple[int, int]:
    env = deployment.env
    return env.query("SELECT pg_database_size('oah')")[0][0], env.client.info("memory")["used_memory"]

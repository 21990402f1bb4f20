"""Measure how the cost of common operations changes with the number of queued runs.

Both backlogs are spread over 2,000 sessions. The first 10,000 runs are submitted through the API. The rest are SQL
copies of them, with their events, idempotency keys, counters and Redis list entries. The tables are vacuumed before
each measurement. Request times are medians of 100.
"""

from collections.abc import Callable, Sequence
from datetime import timedelta
from statistics import median

import httpx
import psycopg

from benchmarks.deployment import Deployment, deploy, seconds, wait_until
from benchmarks.report import Report, describe_machine, progress, table
from benchmarks.workload import PAYLOAD
from oah.adapters.redis.keys import QUEUE

COPY_ID = "'run_00' || lpad(n::text, 3, '0') || substr(r.id, 10)"
"""The ID of copy `n` of run `r`. It has the usual length and sorts before the IDs of new runs."""


def measure(*, quick: bool) -> Report:
    """Measure at a small backlog that was submitted through the API, and at a large one made of copies of it."""
    small, large, samples = (500, 2_000, 5) if quick else (10_000, 1_000_000, 100)
    with deploy(OAH_LIMITS__QUEUED_PER_WORKSPACE=str(2 * large)) as deployment:
        deployment.client.pause("all")
        sessions = deployment.create_sessions(small // 5)
        deployment.submit(sessions, small)
        before = _measure_operations(deployment, sessions[:samples], executed=small // 4)

        progress(f"copies of the queued runs, up to {large:,}")
        deployment.submit(sessions, max(0, small - deployment.env.store.stats.count_queued_runs()))
        stored = _multiply_backlog(deployment, copies=large // small - 1)
        after = _measure_operations(deployment, sessions[:samples], executed=small // 4)

        with psycopg.connect(deployment.env.database) as other_client:
            other_client.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM workspaces")
            deployment.submit(sessions, small)
            with_snapshot = _execution_ms(deployment, small)
    rows = [(name, before[name], after[name], f"{after[name] / before[name]:.2f} ×") for name in before]
    sections = (
        table(["Milliseconds", f"{small:,} queued", f"{large:,} queued", "Ratio"], rows),
        f"A queued run took {stored:,.0f} bytes in PostgreSQL.",
        f"While another client held an old snapshot, claim, start and settle took {with_snapshot:.2f} ms per run.",
        describe_machine(),
    )
    return Report("\n\n".join(sections))


def _measure_operations(deployment: Deployment, sessions: Sequence[str], *, executed: int) -> dict[str, float]:
    progress("submit, list, metrics and claim")
    client, stats = deployment.client, deployment.env.store.stats
    with psycopg.connect(deployment.env.database, autocommit=True) as connection:
        connection.execute("VACUUM ANALYZE")  # Otherwise autovacuum would run during some of the samples.
        connection.execute("CHECKPOINT")

    def median_ms(call: Callable[[str], object]) -> float:
        return median(seconds(call, session) for session in sessions) * 1e3

    with httpx.Client(base_url=deployment.controller_url, trust_env=False) as controller:
        return {
            "Submit one run": median_ms(lambda session: client.submit(session, PAYLOAD)),
            "List 50 runs": median_ms(lambda _: client.runs(limit=50)),
            "List 50 queued runs": median_ms(lambda _: client.runs(status="queued", limit=50)),
            "Count runs for the leader's gauges": median_ms(
                lambda _: stats.get_counts(None, lease=timedelta(seconds=30), ended=False)
            ),
            "Scrape the controller's `/metrics`": median_ms(lambda _: controller.get("/metrics").raise_for_status()),
            "Claim, start and settle, per run at 16 slots": _execution_ms(deployment, executed),
        }


def _execution_ms(deployment: Deployment, runs: int) -> float:
    """Execute at least `runs` runs, and return the time per run by the database's clock."""
    query = deployment.env.query
    recent = f"FROM runs WHERE ended_at > '{query('SELECT now()')[0][0]}' AND status = 'completed'"
    with deployment.worker(16):
        deployment.client.resume("all")
        wait_until(lambda: query(f"SELECT count(*) {recent}")[0][0] >= runs)
        deployment.client.pause("all")
    return float(query(f"SELECT extract(epoch FROM max(ended_at) - min(started_at)) * 1000 / count(*) {recent}")[0][0])


def _multiply_backlog(deployment: Deployment, *, copies: int) -> float:
    """Append copies of each queued run to its session, as a submit would. Return the bytes stored per added run."""
    query, size = deployment.env.query, "SELECT pg_database_size('oah')"
    wait_until(lambda: not query("SELECT 1 FROM runs WHERE status = 'queued' AND dispatched_epoch = '' LIMIT 1"))
    empty = query(size)[0][0]
    offset, age = "(n - 1) * r.queued_count + r.rank", f"({copies} + 1 - n) * interval '1 minute'"
    with psycopg.connect(deployment.env.database) as connection:

        def copy(table: str, condition: str, **changed: str) -> int:
            names = [column.name for column in connection.execute(f"TABLE {table} LIMIT 0").description]
            values = ", ".join(changed.get(name, f't."{name}"') for name in names)
            source = f"originals r JOIN {table} t ON {condition}, generate_series(1, {copies}) n"
            return connection.execute(f"INSERT INTO {table} SELECT {values} FROM {source} ORDER BY n, r.id").rowcount

        connection.execute("""
            SET LOCAL work_mem = '1GB'; SET LOCAL session_replication_role = replica;  -- no foreign key checks
            CREATE TEMP TABLE originals AS SELECT r.id, s.queued_count, s.next_position, s.event_seq,
              row_number() OVER (PARTITION BY s.id ORDER BY r.position) AS rank
            FROM runs r JOIN sessions s ON s.id = r.session_id WHERE r.status = 'queued'""")
        times = {name: f"t.{name} - {age}" for name in ("created_at", "queued_at", "at")}
        added = copy("runs", "t.id = r.id", id=COPY_ID, position=f"r.next_position + {offset} - 1", **times)
        queued_event = "t.run_id = r.id AND t.type = 'run.queued'"
        copy("run_events", queued_event, run_id=COPY_ID, number=f"r.event_seq + {offset}", **times)
        copy("idempotency_keys", "t.run_id = r.id", run_id=COPY_ID, key="md5(t.key || n)", **times)
        connection.execute(f"""
            UPDATE sessions SET next_position = next_position + {copies} * queued_count,
              event_seq = event_seq + {copies} * queued_count, queued_count = {copies + 1} * queued_count;
            UPDATE workspace_counters SET queued = {copies + 1} * queued""")
    for session, ids in query("SELECT session_id, array_agg(id) FROM runs WHERE id LIKE 'run_00%' GROUP BY session_id"):
        deployment.env.client.rpush(QUEUE.build(session), *ids)
    return (query(size)[0][0] - empty) / added

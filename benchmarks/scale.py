"""Measure a large fleet and a long history: `python -m benchmarks.scale`.

The API, two controllers, two workers, PostgreSQL and Valkey are real. This process simulates the other workers. It
measures neither their connections nor Kubernetes.

Each simulated worker copies a real report, holds three runs and renews their leases every ten seconds. Those leases
are long until the workers vanish, so that a slow simulation loses no run. Before the loss, every tenth run becomes a
lead with three queued children, and an open breaker holds one more session for each worker.

A request is repeated for ten seconds, so its cost includes the API's periodic reads of the workers' reports. The last
table counts the database pages that a query reads in a generated history, in which one session in five has a run.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

import click
import psycopg

from benchmarks.deployment import Deployment, deploy, wait_until
from benchmarks.history import add_history, explain_statements
from benchmarks.previous_release import previous_source
from benchmarks.report import describe_machine, progress, table
from benchmarks.simulated_fleet import LANE, LEASE, SLOTS, SimulatedFleet
from benchmarks.world import BenchmarkEnv, benchmark_env, cpu_seconds
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.core.model.dispatch.lane import Lane
from oah.core.model.forges.labels import REPOSITORY_LABEL
from oah.core.model.ids import RunId, SessionId
from oah.core.model.runs.run import RunClass
from oah.core.model.sessions.session import Session, SessionState
from oah.core.policy.runs.children import ChildBounds
from oah.ports.store.sessions.children import ParentAttempt
from oah.ports.store.sessions.short_ids import IdKind
from oah.ports.store.types import ListFilter, NewRun, RunFilter, SubmitLimits
from tests.compatibility.versions import PREVIOUS
from tests.support.checks.query_plans import pages
from tests.support.samples.breakers import failure_of, session_value

REAL_WORKERS = 2
SMALL_FLEET = 10
SMALL_HISTORY = 10_000
WORKSPACES = 500
SAMPLE_SECONDS = 10
"""Long enough to include two refreshes of the shared reading of the registry."""
RUNS_PER_LEAD = 10
CHILDREN_PER_LEAD = 3
_UNSERVED = Lane("unserved", "exec")
"""A pool without workers, in which children and the runs behind the breaker stay queued."""
_ACTIVE_ATTEMPTS = "SELECT session_id, id, attempt, claim_token FROM runs WHERE status = 'running' ORDER BY id"
STREAMING_RUNS = 1_000
EVENTS_PER_RUN_MINUTE = 114
_EXPIRED_EVENTS = f"""
INSERT INTO run_events (session_id, number, run_id, type, data, at)
SELECT id, n, 'run_' || substr(id, 5), 'run.output', jsonb_build_object('text', repeat('x', 200)),
  now() - interval '15 days'
FROM (SELECT id FROM sessions ORDER BY id DESC LIMIT {STREAMING_RUNS}) s, generate_series(1, {EVENTS_PER_RUN_MINUTE}) n
"""


@dataclass(frozen=True)
class FleetResult:
    """The API's CPU milliseconds per request in the small and the large fleet, and the results of losing a third."""

    requests: dict[str, tuple[float, float]]
    recovery: dict[str, float]


def measure_fleet(workers: int, source: Path | None) -> FleetResult:
    """Grow a fleet, fill its slots, add leads and an open breaker, and lose a third of the workers.

    `source` holds another release to run.
    """
    with deploy(source) as deployment:
        env = deployment.env
        env.store.migrate()  # The simulated workers need this schema, which the previous release can also use.
        controllers = [deployment.pids["Controller"], env.start("controller", "run").pid]
        for number in range(REAL_WORKERS):
            env.start("worker", "run", "--name", f"real-{number}", OAH_WORKER__CHECK_PROFILES="program")
        wait_until(lambda: len(env.broker.list_workers()) == REAL_WORKERS)
        fleet = SimulatedFleet(env, env.broker.list_workers()[0])
        with fleet.renewing():
            _queue_runs(deployment, 100)
            fleet.grow(SMALL_FLEET - REAL_WORKERS)
            small = _measure_requests(deployment)
            fleet.grow(workers - REAL_WORKERS)
            large = _measure_requests(deployment)
            _queue_runs(deployment, (workers - REAL_WORKERS) * SLOTS)
            fleet.start_runs()
            recovery = {"Cores of both controllers with plain runs": _measure_cores(controllers)}
            recovery[f"The same after {_add_leads(env):,} of them have become leads"] = _measure_cores(controllers)
            _hold_behind_breaker(deployment, workers)
            recovery[f"The same with {workers:,} more sessions behind an open breaker"] = _measure_cores(controllers)
            recovery |= _measure_recovery(env, fleet, controllers, lost=workers // 3)
            deployment.client.execute("true", agent="exec", timeout=120, check=True)
        return FleetResult({name: (small[name], large[name]) for name in small}, recovery)


def _queue_runs(deployment: Deployment, count: int) -> None:
    env = deployment.env
    sessions = [SessionId(env.ids.new("ses")) for _ in range(count)]
    for each in sessions:
        env.store.sessions.create_session(Session(each, DEFAULT_WORKSPACE, LANE, SessionState.OPEN, datetime.now(UTC)))
    deployment.submit(sessions, count, "true")
    wait_until(lambda: sum(each.sessions for each in env.broker.queue_stats().ready) >= count)


def _add_leads(env: BenchmarkEnv) -> int:
    """Give some of the active runs children with queued tasks, and return the number of these leads."""
    leads = env.query(_ACTIVE_ATTEMPTS)[::RUNS_PER_LEAD]
    for lead, run_id, attempt, token in leads:
        parent = ParentAttempt(lead, run_id, attempt, token, ChildBounds())
        for number in range(CHILDREN_PER_LEAD):
            session = Session(
                SessionId(env.ids.new("ses")), DEFAULT_WORKSPACE, _UNSERVED, SessionState.OPEN, datetime.now(UTC)
            )
            child = env.store.delegation.add_child(
                lead, f"child-{number}", replace(session, parent_run_id=run_id), parent
            )
            task = NewRun(id=RunId(env.ids.new("run")), workspace_id=DEFAULT_WORKSPACE, session_id=child, input="true")
            task = replace(task, run_class=RunClass.SUBAGENT, parent_run_id=run_id, parent=parent)
            [result] = env.store.submissions.submit([task], limits=SubmitLimits())
            if isinstance(result, Exception):
                raise result
    return len(leads)


def _hold_behind_breaker(deployment: Deployment, count: int) -> None:
    """Queue runs in sessions that share a provider's key, and let that key fail until the leader holds them."""
    env = deployment.env
    sessions = [session_value(env.ids.new("ses"), lane=_UNSERVED) for _ in range(count)]
    for each in sessions:
        env.store.sessions.create_session(each)
    deployment.submit([each.id for each in sessions], count, "true")
    for each in sessions[:SMALL_FLEET]:
        env.store.breakers.record_failure(failure_of(each, datetime.now(UTC)))
    wait_until(lambda: env.query("SELECT count(*) FROM sessions WHERE held = 1")[0][0] >= count * 0.8)


def _measure_cores(pids: list[int]) -> float:
    before = cpu_seconds(pids)
    time.sleep(SAMPLE_SECONDS)
    return (cpu_seconds(pids) - before) / SAMPLE_SECONDS


def _measure_requests(deployment: Deployment) -> dict[str, float]:
    def sample(request: Callable[[], object]) -> float:
        request()
        before = cpu_seconds([deployment.pids["API"]])
        count, until = 0, time.monotonic() + SAMPLE_SECONDS
        while time.monotonic() < until:
            request()
            count += 1
        return (cpu_seconds([deployment.pids["API"]]) - before) / count * 1_000

    client = deployment.client
    return {
        "A new session": sample(lambda: client.create_session("exec")),
        "A page of 100 queued runs": sample(lambda: client.runs(status=["queued"], limit=100)),
    }


def _measure_recovery(
    env: BenchmarkEnv, fleet: SimulatedFleet, controllers: list[int], *, lost: int
) -> dict[str, float]:
    """Count the controllers' CPU from just before the leases expire until the last run is queued again."""

    def count_recovered() -> int:
        return env.query("SELECT coalesce(sum(recovery_attempts), 0) FROM runs WHERE recovery_state IS NOT NULL")[0][0]

    loss = fleet.lose(lost)
    at_loss = cpu_seconds(controllers)
    quiet = max(loss.at + LEASE.total_seconds() - 0.5 - time.monotonic(), 0.1)
    time.sleep(quiet)
    at_expiry = cpu_seconds(controllers)
    wait_until(lambda: count_recovered() >= lost * SLOTS)
    seconds, at_end = time.monotonic() - loss.at, cpu_seconds(controllers)
    recovered = {row[0] for row in env.query("SELECT session_id FROM runs WHERE recovery_state IS NOT NULL")}
    if count_recovered() != lost * SLOTS or recovered != set(loss.sessions):
        raise RuntimeError(f"the {count_recovered()} recoveries do not match the {lost * SLOTS} lost runs")
    logs = "".join(path.read_text() for path in env.directory.glob("controller-*.log"))
    return {
        "Cores of both controllers before the leases expire": (at_expiry - at_loss) / quiet,
        f"Their CPU seconds to recover {lost * SLOTS:,} runs": at_end - at_expiry,
        "Seconds until all are queued, with the 30 s lease": seconds,
        "Losses of leadership": logs.count("no longer leader"),
    }


def measure_history(sessions: int) -> str:
    """Count the pages that look-ups read at two sizes. On the way, time retention behind a tenth of the sessions."""
    with benchmark_env("postgresql") as env:
        add_history(env.database, range(SMALL_HISTORY), workspaces=WORKSPACES)
        small = _count_pages(env)
        idle = max(sessions // 10, SMALL_HISTORY)
        add_history(env.database, range(SMALL_HISTORY, idle + STREAMING_RUNS), workspaces=WORKSPACES)
        seconds = _time_retention(env)
        add_history(env.database, range(idle + STREAMING_RUNS, sessions), workspaces=WORKSPACES)
        large = _count_pages(env)
    header = [f"Pages read, {WORKSPACES} workspaces", f"{SMALL_HISTORY:,} sessions", f"{sessions:,}", "Ratio"]
    rows = [[name, small[name], large[name], large[name] / small[name]] for name in small]
    return (
        f"{table(header, rows)}\n\nIn one minute, {STREAMING_RUNS:,} streaming runs write "
        f"{STREAMING_RUNS * EVENTS_PER_RUN_MINUTE:,} events. With {idle:,} idle sessions stored, retention deletes "
        f"that many in {seconds:.1f} s, including its pauses. That is {60 / seconds:.1f} times as fast as they arrive."
    )


def _count_pages(env: BenchmarkEnv) -> dict[str, int]:
    store = env.store
    watched = ListFilter(labels=((REPOSITORY_LABEL, None),))
    lookups = {
        "Sessions of watches": lambda: store.sessions.list_sessions(None, matching=watched, limit=20),
        "Sessions with file warnings": lambda: store.sessions.list_sessions(None, file_warnings=True),
        "A session's short ID": lambda: store.short_ids.find_ids(
            IdKind.SESSION, None, prefix="ses_zzzzzzzz", suffix="zzzzzzzz", limit=3
        ),
        "Runs in a new directory": lambda: store.runs.list_runs(RunFilter(matching=ListFilter(cwd="/new"), limit=20)),
        "The newest 50 runs": lambda: store.runs.list_runs(RunFilter(limit=50)),
    }
    with psycopg.connect(env.database, autocommit=True) as connection:
        return {name: sum(map(pages, explain_statements(connection, lookup))) for name, lookup in lookups.items()}


def _time_retention(env: BenchmarkEnv) -> float:
    """Return the seconds from the first deleted event to the last, with the default settings."""

    def find_first_stream() -> str | None:
        return env.query("SELECT min(session_id) FROM run_events")[0][0]

    with psycopg.connect(env.database, autocommit=True) as connection:
        connection.execute(_EXPIRED_EVENTS)
    first = find_first_stream()
    env.start("controller", "run")
    wait_until(lambda: find_first_stream() != first, interval=0.05)
    started_at = time.monotonic()
    wait_until(lambda: find_first_stream() is None)
    seconds = time.monotonic() - started_at
    env.stop()
    return seconds


def _format_fleet(workers: int, result: FleetResult) -> str:
    header = ["API CPU per request, ms", f"{SMALL_FLEET} workers", f"{workers:,}", "Ratio"]
    requests = table(header, [[name, small, large, large / small] for name, (small, large) in result.requests.items()])
    return f"{requests}\n\n{table([f'A third of {workers:,} busy workers vanish', 'Result'], result.recovery.items())}"


@click.command()
@click.option("--workers", type=click.IntRange(min=SMALL_FLEET), help="Only measure a fleet of this size.")
@click.option("--sessions", type=click.IntRange(min=2 * SMALL_HISTORY), help="Only measure a history of this size.")
def main(workers: int | None, sessions: int | None) -> None:
    """Measure 1,000 workers and a million sessions."""
    if workers:
        click.echo(_format_fleet(workers, measure_fleet(workers, None)))
    if sessions:
        click.echo(measure_history(sessions))
    if workers or sessions:
        return
    progress("the fleet")
    fleet = _format_fleet(1_000, measure_fleet(1_000, None))
    progress(f"the fleet of {PREVIOUS}")
    with previous_source() as source:
        previous = _format_fleet(1_000, measure_fleet(1_000, source))
    progress("the history")
    text = f"{fleet}\n\n{measure_history(1_000_000)}\n\n{describe_machine()}"
    click.echo(f"{text}\n\nOAH {PREVIOUS}:\n\n{previous}")


if __name__ == "__main__":
    main()

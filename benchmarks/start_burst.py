"""Start 200 runs at once on eight workers, and compare the connections and the time with the previous release."""

import json
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from psycopg.conninfo import conninfo_to_dict

from benchmarks.deployment import Deployment, deploy, wait_until
from benchmarks.fleet import AGENT, SCRIPT
from benchmarks.previous_release import previous_source
from benchmarks.report import Report, describe_machine, progress, table
from oah.core.dialogue.profiles import PROFILES_DIR
from tests.compatibility.versions import PREVIOUS
from tests.support.servers.proxy import Proxy, WholeReplies

WORKERS, RUNS, ROUNDS = 8, 200, 3
_CONNECTIONS = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'"
_WORKING = "SELECT count(DISTINCT run_id) FROM run_steps WHERE kind = 'tool'"
_SECONDS = """SELECT extract(epoch FROM max(first) - (SELECT min(started_at) FROM runs))
FROM (SELECT min(at) AS first FROM run_steps WHERE kind = 'tool' GROUP BY run_id) AS steps"""


@dataclass(frozen=True, kw_only=True)
class Setup:
    """The workers' round trip to PostgreSQL, and their further settings."""

    round_trip_ms: int = 0
    settings: Mapping[str, str] | None = None


SETUPS = {
    "Local database": Setup(),
    "10 ms to the database": Setup(round_trip_ms=10),
    "Blobs in SQL": Setup(settings={"OAH_BLOBS_URL": "database://"}),
}


def measure(*, quick: bool) -> Report:
    """Report the medians of alternating rounds, each on a new deployment."""
    workers, runs, rounds = (2, 10, 1) if quick else (WORKERS, RUNS, ROUNDS)
    rows = []
    with previous_source() as previous:
        for name, setup in SETUPS.items():
            progress(name)
            pairs = [[_burst(source, setup, workers, runs) for source in (previous, None)] for _ in range(rounds)]
            old, new = ([median(each) for each in zip(*side, strict=True)] for side in zip(*pairs, strict=True))
            rows.append([name, f"{old[0]:.0f} → {new[0]:.0f}", f"{old[1]:.1f} → {new[1]:.1f}"])
    header = ["Setup", f"Most connections, {PREVIOUS} → now", "Seconds until every agent has called a tool"]
    return Report("", comparison=f"{table(header, rows)}\n\n{describe_machine()}")


def _burst(source: Path | None, setup: Setup, workers: int, runs: int) -> tuple[float, float]:
    """Return the most connections of the whole deployment, and the duration of the burst."""
    settings = {"OAH_WORKER__PROFILES": f'["{AGENT}"]', "OAH_WORKER__PRESSURE__LOAD": "0", **(setup.settings or {})}
    with deploy(source, **setup.settings or {}) as deployment, _connect(deployment, setup.round_trip_ms) as url:
        env = deployment.env
        profile = f'name = "{AGENT}"\nkind = "acp"\nargv = {json.dumps(["bash", str(SCRIPT)])}\n'
        (env.directory / "data" / PROFILES_DIR / f"{AGENT}.toml").write_text(profile)
        for number in range(workers):
            words = ("worker", "run", "--slots", str(2 * runs // workers), "--name", f"bench-{number}")
            env.start(*words, OAH_DATABASE_URL=url, **settings)
        wait_until(lambda: sum(AGENT in worker["profiles"] for worker in deployment.client.workers()) == workers)
        deployment.client.pause("all")
        deployment.submit(deployment.create_sessions(runs, AGENT), runs, "5")
        deployment.client.resume("all")
        counts = []

        def is_working() -> bool:
            counts.append(env.query(_CONNECTIONS)[0][0])
            return bool(env.query(_WORKING)[0][0] == runs)

        wait_until(is_working)
        deployment.drain()
        deployment.completed(runs)
        return max(counts), float(env.query(_SECONDS)[0][0])


@contextmanager
def _connect(deployment: Deployment, round_trip_ms: int) -> Iterator[str]:
    """Yield the workers' database URL."""
    env = deployment.env
    if not round_trip_ms:
        yield env.database
        return
    parts = conninfo_to_dict(env.database)
    target = Path(f"{parts['host']}/.s.PGSQL.{parts.get('port') or 5432}")
    with closing(Proxy(env.directory / ".s.PGSQL.5432", target, replies=WholeReplies).start()) as proxy:
        proxy.delay(round_trip_ms / 2000)
        yield f"postgresql://{parts['user']}@/{parts['dbname']}?host={env.directory}"

"""Load a fleet with long runs that stream text and steps to viewers, then kill half of its workers."""

import json
import math
import re
import statistics
import time
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import accumulate, cycle
from pathlib import Path
from subprocess import Popen

from benchmarks.deployment import TIMEOUT_SECONDS, Deployment, deploy, responds_ok, timestamp, wait_until
from benchmarks.report import Report, describe_machine, progress, table
from benchmarks.world import cpu_seconds
from oah.cli.supervisor.stack import free_port, key_path
from oah.client import Client
from oah.core.dialogue.profiles import PROFILES_DIR
from oah.core.documents import ListedRun

AGENT = "streaming"
SCRIPT = Path(__file__).with_name("fleet_agent.sh")
RUNS_PER_VIEWER = 10
_SETTLING_SECONDS = 2
"""A run's program starts after the run, and ends before it."""
_ENDLESS = "86400"
_SENT_AT = re.compile(r"^\d+\.\d+", re.MULTILINE)
_SQL_BYTES = "SELECT pg_database_size(current_database()), pg_current_wal_lsn() - '0/0'"
_CONNECTIONS = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'"
_RESTARTS = f"""SELECT run_id, extract(epoch FROM a.started_at) FROM run_attempts a JOIN runs ON id = run_id
WHERE a.attempt = 2 AND input = '{_ENDLESS}'"""
_WORKING_AGAIN = "SELECT DISTINCT run_id FROM run_steps WHERE attempt > 1"

Measurements = dict[str, float]


@dataclass(frozen=True, kw_only=True)
class Size:
    """The number of workers and of simultaneous runs, and the duration of a run in seconds."""

    workers: int
    runs: int
    duration: int = 60


SIZES = (Size(workers=2, runs=20), Size(workers=8, runs=200))
"""A tenth of the most that two cores carry, and that load. Add larger sizes on a larger machine."""
QUICK_SIZES = (Size(workers=2, runs=10, duration=6),)


def measure(*, quick: bool) -> Report:
    """Measure each size on a new deployment."""
    sizes = QUICK_SIZES if quick else SIZES
    columns = [measure_size(size) for size in sizes]
    header = ["Measure", *(f"{size.runs:,} runs, {size.workers} workers" for size in sizes)]
    rows = [[name, *(column[name] for column in columns)] for name in columns[0]]
    return Report(f"{table(header, rows)}\n\n{describe_machine()}")


def measure_size(size: Size) -> Measurements:
    """Start two APIs and the workers. Half of the workers have enough slots for all runs."""
    progress(f"{size.runs} runs on {size.workers} workers")
    with deploy() as deployment:
        env, port = deployment.env, free_port()
        profile = f'name = "{AGENT}"\nkind = "acp"\nargv = {json.dumps(["bash", str(SCRIPT)])}\n'
        (env.directory / "data" / PROFILES_DIR / f"{AGENT}.toml").write_text(profile)
        api = env.start("api", "--api-only", "--port", str(port), OAH_AUTH="keys")
        slots = str(2 * size.runs // size.workers)
        workers = {
            name: env.start("worker", "run", "--slots", slots, "--name", name, OAH_WORKER__PROFILES=f'["{AGENT}"]')
            for name in (f"bench-{number}" for number in range(size.workers))
        }
        url = f"http://127.0.0.1:{port}"
        wait_until(lambda: responds_ok(f"{url}/readyz", timeout=5))
        wait_until(lambda: sum(AGENT in worker["profiles"] for worker in deployment.client.workers()) == size.workers)
        components = {name: [pid] for name, pid in deployment.pids.items()}
        components["API"].append(api.pid)
        components["Workers and agents"] = [worker.pid for worker in workers.values()]
        sessions = deployment.create_sessions(size.runs, AGENT)
        load = _measure_load(deployment, sessions, size.duration, components, [deployment.url, url])
        return load | _measure_recovery(deployment, sessions, workers)


def _measure_load(
    deployment: Deployment, sessions: Sequence[str], duration: int, components: dict[str, list[int]], apis: list[str]
) -> Measurements:
    env, count = deployment.env, len(sessions)
    deployment.client.pause("all")
    cpu_before, bytes_before = _cpu_seconds(components), env.query(_SQL_BYTES)[0]
    deployment.submit(sessions, count, str(duration))
    watched = [run_id for (run_id,) in env.query("SELECT id FROM runs ORDER BY id")][::RUNS_PER_VIEWER]
    with ThreadPoolExecutor(len(watched)) as pool:
        key = key_path(env.directory / "data")
        viewers = [pool.submit(_watch, url, key, run_id) for url, run_id in zip(cycle(apis), watched)]
        deployment.client.resume("all")
        wait_until(lambda: not env.query("SELECT sum(queued) FROM workspace_counters")[0][0], interval=1)
        connections = env.query(_CONNECTIONS)[0][0], env.client.info("clients")["connected_clients"]
        deployment.drain()
        lines = [line for viewer in viewers for line in viewer.result()]
    cpu = {name: (used - cpu_before[name]) / count * 1e3 for name, used in _cpu_seconds(components).items()}
    stored, logged = (
        int(now - then) / count / 1e3 for now, then in zip(env.query(_SQL_BYTES)[0], bytes_before, strict=True)
    )
    runs = deployment.client.runs(limit=count)
    starts = [timestamp(run["started_at"]) for run in runs]
    first_end = min(timestamp(run["ended_at"]) for run in runs)
    steady = [delay for sent, delay in lines if max(starts) + _SETTLING_SECONDS < sent < first_end - _SETTLING_SECONDS]
    delays = statistics.quantiles([delay for _, delay in lines], n=100)
    return {
        "Most runs at once": _peak_concurrency(runs),
        "First to last start, s": max(starts) - min(starts),
        "Runs that failed or lost their lease": sum(
            (run["status"], run["attempt"]) != ("completed", 1) for run in runs
        ),
        **{f"CPU per run, ms: {name}": used for name, used in cpu.items()},
        "CPU per run, ms: total": sum(cpu.values()),
        "PostgreSQL connections": connections[0],
        "Valkey connections": connections[1],
        "SQL stored per run, kB": stored,
        "SQL write-ahead log per run, kB": logged,
        "Text from agent to viewer, median ms": delays[49] * 1e3,
        "Text from agent to viewer, p99 ms": delays[98] * 1e3,
        "The same between the starts and the ends": statistics.quantiles(steady, n=100)[98] * 1e3
        if steady[1:]
        else math.nan,
    }


def _cpu_seconds(components: dict[str, list[int]]) -> dict[str, float]:
    return {name: cpu_seconds(pids) for name, pids in components.items()}


def _watch(url: str, key: Path, run_id: str) -> list[tuple[float, float]]:
    """Follow a run with a connection of its own, and return the time and the delay of each line in seconds."""
    delays: list[tuple[float, float]] = []
    with Client(url, key) as viewer:
        for event in viewer.stream(run_id, timeout=TIMEOUT_SECONDS):
            if event.type == "run.output":
                delays += [(sent, time.time() - sent) for sent in map(float, _SENT_AT.findall(event.data["text"]))]
    return delays


def _peak_concurrency(runs: Sequence[ListedRun]) -> int:
    changes = [(timestamp(run["started_at"]), 1) for run in runs] + [(timestamp(run["ended_at"]), -1) for run in runs]
    return max(accumulate(change for _, change in sorted(changes)))


def _measure_recovery(
    deployment: Deployment, sessions: Sequence[str], workers: dict[str, Popen[bytes]]
) -> Measurements:
    """Kill half of the workers while every session has an active run. Recovered runs keep their slots to the end."""
    env = deployment.env

    def running() -> dict[str, str]:
        return dict(env.query("SELECT id, worker_id FROM runs WHERE status = 'running'"))

    def restarts() -> dict[str, float]:
        return {run_id: float(at) for run_id, at in env.query(_RESTARTS)}

    deployment.submit(sessions, len(sessions), _ENDLESS)
    wait_until(lambda: len(running()) == len(sessions), interval=1)
    load = Counter(running().values())
    busiest_first = sorted(deployment.client.workers(), key=lambda worker: -load[worker["id"]])
    victims = {worker["id"]: workers[worker["name"]] for worker in busiest_first[::2]}
    lost = {run_id for run_id, worker in running().items() if worker in victims}
    killed_at = float(env.query("SELECT extract(epoch FROM clock_timestamp())")[0][0])
    for process in victims.values():
        process.kill()
    wait_until(lambda: lost <= restarts().keys(), interval=1)
    wait_until(lambda: lost <= {run_id for (run_id,) in env.query(_WORKING_AGAIN)}, interval=1)
    restarted, active = restarts(), running()
    delays = [restarted[run_id] - killed_at for run_id in lost]
    deployment.client.cancel_many(list(active))
    deployment.drain()
    return {
        "Runs interrupted by the kill": len(lost),
        "Recovered runs that execute at once": len(lost & active.keys()),
        "Other runs that lost their lease": len(restarted.keys() - lost),
        "Kill until the first run resumes, s": min(delays),
        "Kill until all runs have resumed, s": max(delays),
        "Last resume ÷ first resume": max(delays) / min(delays),
    }

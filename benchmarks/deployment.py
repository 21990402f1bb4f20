"""Run OAH as separate processes on PostgreSQL and Valkey, and drive it through the SDK."""

import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from itertools import cycle, islice
from pathlib import Path

import psutil

from benchmarks.workload import BATCH_SIZE, PAYLOAD
from benchmarks.world import OAH, BenchmarkEnv, benchmark_env, cpu_seconds
from oah.cli.supervisor.stack import free_port, key_path
from oah.client import Client
from oah.core.documents import ListedRun
from oah.testing.profiles import install_testing_agents

TIMEOUT_SECONDS = 600
UNFINISHED = "SELECT sum(queued) + (SELECT count(*) FROM runs WHERE status = 'running') FROM workspace_counters"
"""Polled in SQL, because polling the list of runs would take CPU time from the measurement."""
_WITHOUT_PROXY = urllib.request.build_opener(urllib.request.ProxyHandler({}))


@dataclass
class Deployment:
    """An API and a controller. `pids` has the process ID of each component, by name."""

    env: BenchmarkEnv
    client: Client
    url: str
    controller_url: str
    pids: dict[str, int]

    @contextmanager
    def worker(
        self, slots: int, agent: str = "noop", program: Sequence[str] = OAH, **settings: str
    ) -> Iterator[psutil.Process]:
        """Run one worker that serves `agent`. `program` can wrap the command `oah`."""
        name = f"bench-{len(self.env.processes)}"
        words = ("worker", "run", "--slots", str(slots), "--name", name)
        process = self.env.start_program(program, words, {"OAH_WORKER__PROFILES": f'["{agent}"]', **settings})
        wait_until(lambda: any(worker["name"] == name for worker in self.client.workers()))
        self.pids["Worker"] = process.pid
        yield psutil.Process(process.pid)
        del self.pids["Worker"]
        process.terminate()
        process.wait(TIMEOUT_SECONDS)

    def create_sessions(self, count: int, agent: str = "noop") -> list[str]:
        """Create sessions and return their IDs."""
        with ThreadPoolExecutor(2) as pool:
            return list(pool.map(lambda _: self.client.create_session(agent)["id"], range(count)))

    def submit(self, sessions: Sequence[str], count: int, text: str = PAYLOAD, batch_size: int = BATCH_SIZE) -> None:
        """Submit `count` runs in batches, to each session in turn."""
        targets = islice(cycle(sessions), count)
        while batch := list(islice(targets, batch_size)):
            for entry in self.client.submit_many([{"session_id": session, "input": text} for session in batch]):
                if "error" in entry:
                    raise RuntimeError(f"a run was rejected: {entry['error']}")

    def drain(self) -> None:
        """Resume dispatch and wait until every run has ended."""
        self.client.resume("all")
        wait_until(lambda: not self.env.query(UNFINISHED)[0][0], interval=0.5)

    def completed(self, count: int) -> list[ListedRun]:
        """Return the newest runs, and check that each completed in its first attempt."""
        runs = self.client.runs(limit=count)
        for run in runs:
            if (run["status"], run["attempt"]) != ("completed", 1):
                raise RuntimeError(f"a run did not complete in one attempt: {run}")
        return runs

    @contextmanager
    def cpu_per_run(self, runs: int) -> Iterator[dict[str, float]]:
        """Yield a dict that, after the block, has each component's CPU microseconds per run."""
        before = {name: cpu_seconds([pid]) for name, pid in self.pids.items()}
        used: dict[str, float] = {}
        yield used
        used.update({name: (cpu_seconds([self.pids[name]]) - cpu) / runs * 1e6 for name, cpu in before.items()})


@contextmanager
def deploy(source: Path | None = None, /, **api_settings: str) -> Iterator[Deployment]:
    """Start new servers, a controller and an API that requires keys. `source` holds another release to run."""
    with benchmark_env("postgresql", source) as env:
        data_dir, port, controller_port = env.directory / "data", free_port(), free_port()
        install_testing_agents(data_dir)
        pids = {
            "API": env.start("api", "--api-only", "--port", str(port), OAH_AUTH="keys", **api_settings).pid,
            "Controller": env.start("controller", "run", OAH_CONTROLLER__PORT=str(controller_port)).pid,
            "PostgreSQL": int((env.directory / "pg" / "postmaster.pid").read_text().split()[0]),
            "Valkey": env.client.info("server")["process_id"],
        }
        url = f"http://127.0.0.1:{port}"
        env.epoch(within=TIMEOUT_SECONDS)
        wait_until(lambda: responds_ok(f"{url}/readyz", timeout=5))
        with Client(url, key_path(data_dir)) as client:
            yield Deployment(env, client, url, f"http://127.0.0.1:{controller_port}", pids)


def responds_ok(url: str, *, timeout: float) -> bool:
    """Return whether a GET request returns 200."""
    try:
        with _WITHOUT_PROXY.open(url, timeout=timeout) as response:
            return bool(response.status == 200)
    except OSError:
        return False


def wait_until(condition: Callable[[], object], *, interval: float = 0.2) -> None:
    """Poll until the condition is true. Raises `TimeoutError`."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"the benchmark was still waiting after {TIMEOUT_SECONDS} s")
        time.sleep(interval)


def seconds(call: Callable[..., object], *args: object, **kwargs: object) -> float:
    """Return how long a call takes."""
    began = time.perf_counter()
    call(*args, **kwargs)
    return time.perf_counter() - began


def timestamp(text: str) -> float:
    """Convert a timestamp from the API to Unix time."""
    return datetime.fromisoformat(text).timestamp()


def runs_per_second(runs: Sequence[ListedRun]) -> float:
    """Return the rate between the first start and the last recorded result."""
    first = min(timestamp(run["started_at"]) for run in runs)
    return len(runs) / (max(timestamp(run["ended_at"]) for run in runs) - first)

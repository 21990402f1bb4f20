"""Compare the no-op throughput of this release with that of the previous one.

Both releases work at the same time. A shared machine's speed changes by a quarter within seconds, so passes that follow
each other cannot show a difference of a few percent.
"""

from collections import defaultdict
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from statistics import median

from benchmarks.deployment import Deployment, deploy, runs_per_second
from benchmarks.previous_release import previous_source
from benchmarks.report import Report, describe_machine, progress, table
from benchmarks.workload import RUNS_PER_SESSION
from tests.compatibility.versions import PREVIOUS

RUNS_BY_SLOTS = {1: 200, 16: 1_500, 64: 1_500}
ROUNDS = 10


@dataclass(frozen=True)
class Release:
    """One release's deployment, with its own servers."""

    deployment: Deployment
    sessions: Sequence[str]

    def fill(self, runs: int) -> None:
        """Pause dispatch and queue the runs."""
        self.deployment.client.pause("all")
        self.deployment.submit(self.sessions[: runs // RUNS_PER_SESSION], runs)

    def drain(self, runs: int) -> float:
        """Execute the queued runs, and return the worker's CPU microseconds per run."""
        with self.deployment.cpu_per_run(runs) as cpu:
            self.deployment.drain()
        return cpu["Worker"]


def measure(*, quick: bool) -> Report:
    """Report each ratio of this release to the previous one, as the median and the range of all rounds."""
    sessions = max(RUNS_BY_SLOTS.values()) // RUNS_PER_SESSION
    rows = []
    with previous_source() as source, deploy(source) as old, deploy() as new:
        previous = Release(old, old.create_sessions(sessions))
        current = Release(new, new.create_sessions(sessions))
        for slots, runs in RUNS_BY_SLOTS.items():
            progress(f"both releases, slots: {slots}")
            with old.worker(slots), new.worker(slots):
                ratios = _compare(previous, current, runs, rounds=1 if quick else ROUNDS)
            rows.append([str(slots), *map(_describe, ratios.values())])
    header = ["Slots", f"Runs/s against {PREVIOUS}", f"Worker CPU per run against {PREVIOUS}"]
    return Report("", comparison=f"{table(header, rows)}\n\n{describe_machine()}")


def _compare(previous: Release, current: Release, runs: int, *, rounds: int) -> dict[str, list[float]]:
    ratios: dict[str, list[float]] = defaultdict(list)
    with ThreadPoolExecutor(2) as pool:
        for number in range(rounds):
            step = -1 if number % 2 else 1  # The releases take turns to start first.
            both = (previous, current)[::step]
            list(pool.map(partial(Release.fill, runs=runs), both))
            old_cpu, new_cpu = list(pool.map(partial(Release.drain, runs=runs), both))[::step]
            old_rate, new_rate = (runs_per_second(each.deployment.completed(runs)) for each in (previous, current))
            ratios["rate"].append(new_rate / old_rate)
            ratios["cpu"].append(new_cpu / old_cpu)
    return ratios


def _describe(ratios: Sequence[float]) -> str:
    return f"{median(ratios):.2f} × ({min(ratios):.2f} to {max(ratios):.2f})"

"""Compare the CPU time of an agent's turn, and of its parts, with that of the previous release.

The releases alternate in short rounds or work at the same time, because a shared machine's speed drifts.
"""

import json
import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median

from benchmarks import workload
from benchmarks.agent_turns import ACP_PROCESS, IN_WORKER, TurnLoad, prepare_load
from benchmarks.deployment import Deployment, deploy
from benchmarks.previous_release import PROJECT, previous_source
from benchmarks.report import Report, describe_machine, progress, table
from benchmarks.world import benchmark_env
from tests.compatibility.versions import PREVIOUS

SLOTS = 8
TURNS = 96
REQUESTS = 100
SLOW_TURN = workload.Turn(calls=20, call_seconds=0.15)
"""Its calls are so far apart that each is stored on its own, as those of a real agent are."""

Costs = Mapping[str, float]
"""CPU milliseconds by operation."""


def measure(*, quick: bool) -> Report:
    """Report the median cost of each operation in both releases, and the median of the rounds' ratios."""
    rounds = 1 if quick else 7
    with previous_source() as source:
        pairs = [*compare_store_operations(source, 5 * rounds), *compare_deployments(source, rounds)]
    found: dict[str, list[tuple[float, float]]] = defaultdict(list)
    for previous, current in pairs:
        for name in current:
            found[name].append((current[name], previous[name]))
    rows = [
        [name, *map(median, zip(*costs, strict=True)), f"{median(new / old for new, old in costs):.2f} ×"]
        for name, costs in found.items()
    ]
    return Report(
        "", comparison=f"{table(['CPU ms', 'OAH', f'OAH {PREVIOUS}', 'Ratio'], rows)}\n\n{describe_machine()}"
    )


def compare_store_operations(source: Path, rounds: int) -> list[Sequence[Costs]]:
    """Return each round's costs in the store and PostgreSQL, for the previous release and for this one."""
    progress("the store's operations")
    with _open_store_process(source) as previous, _open_store_process(None) as current:
        return [(previous(), current()) for _ in range(rounds)]


@contextmanager
def _open_store_process(source: Path | None) -> Iterator[Callable[[], Costs]]:
    path = os.pathsep.join(str(each) for each in (source, PROJECT) if each)
    with benchmark_env("postgresql", source) as env:
        command = [sys.executable, "-P", "-m", "benchmarks.store_operations", env.database]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(command, env={**os.environ, "PYTHONPATH": path}, text=True, **pipes) as process:

            def run_round() -> Costs:
                print(file=process.stdin, flush=True)
                return json.loads(process.stdout.readline())

            yield run_round


def compare_deployments(source: Path, rounds: int) -> list[Sequence[Costs]]:
    """Return each round's costs in all processes, for the previous release and for this one."""
    pairs: list[Sequence[Costs]] = []
    with deploy(source) as old, deploy() as new, ThreadPoolExecutor(2) as pool:
        for agent, measure_load in ((IN_WORKER, _measure_in_worker), (ACP_PROCESS, _measure_process)):
            progress(f"turns of {agent}")
            with ExitStack() as workers:
                loads = [workers.enter_context(prepare_load(each, agent, SLOTS)) for each in (old, new)]
                pairs += [list(pool.map(measure_load, loads)) for _ in range(rounds)]
        progress("requests")
        pairs += [list(pool.map(_measure_requests, (old, new))) for _ in range(rounds)]
    return pairs


def _measure_in_worker(load: TurnLoad) -> Costs:
    watched = replace(load, turn=SLOW_TURN, turns_per_viewer=1)
    return {
        "A tool call with a viewer, in all processes": _measure_turns(watched, 2) / SLOW_TURN.calls,
        "A turn with tool calls, in all processes": _measure_turns(load, TURNS),
    }


def _measure_process(load: TurnLoad) -> Costs:
    return {
        "The same turn with an ACP process": _measure_turns(load, TURNS),
        "A short turn with usage and an ACP process": _measure_turns(replace(load, turn=workload.Turn(calls=0)), TURNS),
    }


def _measure_turns(load: TurnLoad, count: int) -> float:
    load.fill(count)
    return sum(load.drain(count).cpu_ms.values())


def _measure_requests(deployment: Deployment) -> Costs:
    [session] = deployment.create_sessions(1)
    requests = {
        "A submit": partial(deployment.client.submit, session, workload.PAYLOAD),
        "A page of 50 queued runs": partial(deployment.client.runs, status=["queued"], limit=50),
    }
    costs = {}
    for name, request in requests.items():
        with deployment.cpu_per_run(REQUESTS) as cpu:
            for _ in range(REQUESTS):
                request()
        costs[f"{name}, in the API"] = cpu["API"] / 1e3
    return costs

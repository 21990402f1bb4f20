"""Keep a steady load with short retention and a fault every few minutes, and require that no resource grows."""

import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from statistics import median

import psutil

from tests.support.harnesses.terminals import pass_time
from tests.support.hosts.deployment import Deployment
from tests.support.hosts.plan import CONTROLLERS, PROCESSES, WORKERS, Kind, plan_faults
from tests.support.hosts.trial import Trial
from tests.support.hosts.workload import Workload
from tests.support.servers.servers_s3 import BUCKET, s3_client

RUNS_PER_SECOND = 5.7
FAULT_EVERY_SECONDS = 180
SAMPLE_EVERY_SECONDS = 15
RETENTION_MINUTES = 4
_RETAINED = ("EVENTS", "RECORDINGS", "SNAPSHOTS", "HOMES", "RUNS", "AUDIT", "JOBS", "WORKERS", "SCALE_DECISIONS")
SETTINGS = {
    **{f"OAH_RETENTION__{kind}_DAYS": str(RETENTION_MINUTES / 24 / 60) for kind in _RETAINED},
    "OAH_RETENTION__EVERY_SECONDS": "5",
    "OAH_WORKER__WARM_IDLE_SECONDS": "5",
}
MEMORY_GROWTH = 1.05
GROWTH = 1.15
"""The limits of a measure's last quarter against its third. Anything that grows steadily from zero reaches 1.4."""
_AGED_COLUMNS = {"idempotency_keys": "created_at", "runs": "ended_at", "sessions": "closed_at"}
"""No setting deletes these rows within a day, so the soak backdates them."""
_DATABASE_BYTES = "SELECT pg_database_size(current_database()) AS n"
_CONNECTIONS = "SELECT count(*) AS n FROM pg_stat_activity WHERE backend_type = 'client backend'"
_FAILED = "SELECT id, status, error_code FROM runs WHERE ended_at IS NOT NULL AND status <> 'completed'"

Samples = Sequence[tuple[float, Mapping[str, float]]]
"""The elapsed share of the soak, and the measures at that time."""


def run(deployment: Deployment, seed: int, seconds: float) -> str:
    """Return a summary with the table of measures. Raises AssertionError."""
    trial = Trial(deployment, seed)
    faults = plan_faults(seed, float("inf"))
    samples = []
    injected = 0
    with trial.under(partial(Workload.keep_rate, per_second=RUNS_PER_SECOND)):
        began = time.monotonic()
        while (elapsed := time.monotonic() - began) < seconds:
            if elapsed > (injected + 0.5) * FAULT_EVERY_SECONDS:
                # A later restart would hide a leak.
                trial.inject(next(each for each in faults if each.kind is not Kind.KILL or elapsed < seconds / 4))
                injected += 1
            else:
                samples.append((elapsed / seconds, measure(deployment)))
                _record(deployment, elapsed, samples[-1][1])
                pass_time(SAMPLE_EVERY_SECONDS)
            failed = deployment.sql(_FAILED)  # Retention deletes these rows before the last check.
            assert not failed, f"not completed: {failed}"
            _backdate(deployment)
    summary = f"{injected} faults, {trial.count_runs()} runs\n{render(samples)}"
    growing = list(find_growth(samples))
    assert not growing, f"not level: {'; '.join(growing)}\n{summary}"
    return summary


def _backdate(deployment: Deployment) -> None:
    """Make the rows a day older that have outlasted their files."""
    for table, column in _AGED_COLUMNS.items():
        is_due = f"now() - {column} BETWEEN interval '{RETENTION_MINUTES + 1} minutes' AND interval '1 day'"
        deployment.sql(f"UPDATE {table} SET {column} = {column} - interval '1 day' WHERE {is_due} RETURNING 1")


def measure(deployment: Deployment) -> dict[str, float]:
    """Return the resources in use. Memory is anonymous memory, which sharing with other processes does not change."""
    measures: dict[str, float] = {}
    descriptors = 0
    for role, names in {"API": ("api",), "controllers": CONTROLLERS, "workers": WORKERS}.items():
        memory = 0
        for process in (each for name in names for each in deployment.list_tree(name)):
            with suppress(psutil.Error):
                usage = process.memory_info()
                memory += usage.rss - usage.shared
                descriptors += process.num_fds()
        measures[f"Memory of the {role}, MB"] = memory / 1e6
    disks = [deployment.hosts[name].disk for name in PROCESSES]
    used = subprocess.run(["du", "-scB1", *disks], capture_output=True, text=True, check=False).stdout.split()[-2]
    return measures | {
        "Open descriptors": descriptors,
        "PostgreSQL connections": deployment.sql(_CONNECTIONS)[0]["n"],
        "Redis connections": deployment.redis.info("clients")["connected_clients"],
        "Redis keys": deployment.redis.dbsize(),
        "Database, MB": deployment.sql(_DATABASE_BYTES)[0]["n"] / 1e6,
        "Blob store, MB": _sum_blobs(deployment) / 1e6,
        "Disks of the processes, MB": int(used) / 1e6,
    }


def _sum_blobs(deployment: Deployment) -> int:
    with deployment.hosts["s3"].on_network():
        client = s3_client(f"http://127.0.0.1:{deployment.s3_port}")
        pages = client.get_paginator("list_objects_v2").paginate(Bucket=BUCKET)
        return sum(each["Size"] for page in pages for each in page.get("Contents", ()))


def _record(deployment: Deployment, elapsed: float, measures: Mapping[str, float]) -> None:
    with (deployment.directory / "measures.log").open("a") as log:
        print(f"{elapsed:.0f} s:", "; ".join(f"{name} {value:.1f}" for name, value in measures.items()), file=log)


def _compare(samples: Samples) -> Iterator[tuple[str, float, float]]:
    """Yield each measure with its medians in the third and the last quarter."""
    third = [measures for share, measures in samples if 0.5 <= share < 0.75]
    last = [measures for share, measures in samples if share >= 0.75]
    assert third and last, "the soak is too short to compare two quarters"
    for name in last[0]:
        yield name, median(each[name] for each in third), median(each[name] for each in last)


def find_growth(samples: Samples) -> Iterator[str]:
    """Yield the measures that still grow in the second half."""
    for name, third, last in _compare(samples):
        if last > third * (MEMORY_GROWTH if name.startswith("Memory") else GROWTH):
            yield name


def render(samples: Samples) -> str:
    """Return a Markdown table."""
    rows = [f"| {name} | {third:.1f} | {last:.1f} |" for name, third, last in _compare(samples)]
    return "\n".join(["| Median | Third quarter | Last quarter |", "|---|---|---|", *rows])

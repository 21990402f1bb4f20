"""Compare OAH's throughput and latency with other job queues that commit every job to the same PostgreSQL."""

import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from itertools import cycle, islice
from statistics import median

import httpx

from benchmarks.deployment import Deployment, deploy, responds_ok, runs_per_second, seconds, timestamp, wait_until
from benchmarks.peers.environment import ROOT, Peers
from benchmarks.report import PLOT_NAME, Report, bar_chart, describe_machine, progress, table
from benchmarks.workload import BATCH_SIZE, IDLE_GAP_SECONDS, PAYLOAD, RUNS_PER_SESSION
from benchmarks.world import BenchmarkEnv
from oah.cli.supervisor.stack import free_port

Results = dict[str, float]

RUNS = 8_000
ROUNDS = 3
ROWS = (
    # The measure, its label, and the fastest peer's measure that it is compared with.
    ("drain16", "Runs/s, 16 slots", "PgQueuer", "drain16"),
    ("drain64", "Runs/s, 64 slots", "PgQueuer", "drain64"),
    ("drain1", "Runs/s, 1 slot", "BullMQ", "drain1"),
    ("submit", "Submits/s, one at a time", "PgQueuer", "submit"),
    ("batch", f"Submits/s, batches of {BATCH_SIZE}", "BullMQ", "batch"),
    ("start", "Idle, queued to started, median ms", "Procrastinate", "start"),
    ("wait", "Idle, `submit` until `wait` returns, median ms", "Procrastinate", "start"),
)


def measure(*, quick: bool) -> Report:
    """Measure all systems in several rounds, because a shared machine's speed drifts, and report the medians."""
    runs, samples, rounds = (320, 10, 1) if quick else (RUNS, 100, ROUNDS)
    peers = Peers()
    peers.install()
    results, costs = [], []
    for _ in range(rounds):
        with deploy() as deployment:
            env = deployment.env
            oah, cpu = measure_oah(deployment, runs, samples)
            env.stop()
            results.append({"OAH": oah, **_measure_peers(env, peers, runs, samples)})
            costs.append(cpu)
            postgres, valkey = env.query("SHOW server_version")[0][0], env.client.info("server")["valkey_version"]
    versions = f"Versions: PostgreSQL {postgres}, Valkey {valkey}, {peers.describe()}."
    return render(_medians(results), _medians(costs), versions)


def _medians(rounds: Sequence[Mapping[str, Results]]) -> dict[str, Results]:
    return {name: {key: median(each[name][key] for each in rounds) for key in row} for name, row in rounds[0].items()}


def measure_oah(deployment: Deployment, runs: int, samples: int) -> tuple[Results, dict[str, Results]]:
    """Return OAH's results, and the CPU time of its components by phase."""
    client, results, cpu = deployment.client, Results(), dict[str, Results]()
    sessions = deployment.create_sessions(runs // RUNS_PER_SESSION)
    batch_rates = []
    for slots, count in ((1, runs // 8), (16, runs), (64, runs)):
        progress(f"OAH, slots: {slots}")
        client.pause("all")
        if slots == 1:
            targets = islice(cycle(sessions[: count // RUNS_PER_SESSION]), count)
            with deployment.cpu_per_run(count) as cpu["Submit, one at a time"]:
                results["submit"] = count / sum(seconds(client.submit, session, PAYLOAD) for session in targets)
        else:
            with deployment.cpu_per_run(count) as cpu[f"Submit, batches of {BATCH_SIZE}"]:
                batch_rates.append(count / seconds(deployment.submit, sessions, count))
        with deployment.worker(slots):
            with deployment.cpu_per_run(count) as cpu[f"Execute, {slots} at a time"]:
                deployment.drain()
            results[f"drain{slots}"] = runs_per_second(deployment.completed(count))
            if slots == 16:
                results |= _measure_latency(deployment, sessions[:samples])
    return results | {"batch": median(batch_rates)}, cpu


def _measure_latency(deployment: Deployment, sessions: Sequence[str]) -> Results:
    starts, waits = [], []
    for session in sessions:
        time.sleep(IDLE_GAP_SECONDS)
        began = time.perf_counter()
        run = deployment.client.wait(deployment.client.submit(session, PAYLOAD), timeout=60)
        waits.append(time.perf_counter() - began)
        starts.append(timestamp(run["started_at"]) - timestamp(run["created_at"]))
    return {"start": median(starts) * 1e3, "wait": median(waits) * 1e3}


def _measure_peers(env: BenchmarkEnv, peers: Peers, runs: int, samples: int) -> dict[str, Results]:
    results: dict[str, Results] = defaultdict(dict)
    for name, jobs in (("Procrastinate", runs // 4), ("BullMQ", runs), ("PgQueuer", runs)):
        progress(name)
        for slots, count in ((1, runs // 8), (64, jobs), (16, jobs)):
            found = peers.measure(name.lower(), env.database, jobs=count, slots=slots)
            results[name] |= {f"drain{slots}": found.pop("drain"), **found}
    results["Procrastinate"] |= peers.measure("procrastinate-latency", env.database, jobs=samples, slots=16)
    return {**results, "Bare route": {"submit": _measure_bare_route(env, runs // 8)}}


def _measure_bare_route(env: BenchmarkEnv, count: int) -> float:
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    command = [sys.executable, "-m", "benchmarks.peers.bare_route", env.database, str(port)]
    env.processes.append(subprocess.Popen(command, cwd=ROOT))
    wait_until(lambda: responds_ok(f"{url}/openapi.json", timeout=5))
    with httpx.Client(base_url=url, trust_env=False) as http:

        def submit() -> None:
            http.post("/jobs", json={"input": PAYLOAD}).raise_for_status().json()

        return count / sum(seconds(submit) for _ in range(count))


def render(results: Mapping[str, Results], cpu: Mapping[str, Results], versions: str) -> Report:
    """Format the comparison, its plot and OAH's CPU costs."""
    rows = []
    for key, label, peer, peer_key in ROWS:
        ratio = f"{results['OAH'][key] / results[peer][peer_key]:.2f} × {peer}"
        rows.append([label, *(system.get(key) for system in results.values()), ratio])
    components = ("API", "Worker", "Controller", "PostgreSQL", "Valkey")
    bars = {
        f"{name}, {slots} slots": system[f"drain{slots}"]
        for name, system in results.items()
        for slots in (16, 64)
        if f"drain{slots}" in system
    }
    sections = (
        table(["Measure", *results, "Ratio"], rows),
        f"![No-op runs per second]({PLOT_NAME})",
        table(["CPU µs per run", *components], ([phase, *map(cpu[phase].get, components)] for phase in sorted(cpu))),
        f"{describe_machine()}\n{versions}",
    )
    plot = bar_chart("No-op runs per second", bars)
    return Report("\n\n".join(sections), plot)

"""Compare how many turns of an agent OAH and other durable queues complete on the same PostgreSQL.

A turn is ordered within its session. It has tool calls, pieces of text and usage, and some turns have a live viewer.
See `benchmarks.workload`.
"""

import json
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from statistics import median

from benchmarks import workload
from benchmarks.deployment import TIMEOUT_SECONDS, Deployment, deploy, runs_per_second
from benchmarks.peers.environment import ROOT, Peers
from benchmarks.report import Report, describe_machine, progress, table
from oah.cli.supervisor.stack import key_path
from oah.client import Client, Event
from oah.core.dialogue.profiles import PROFILES_DIR

IN_WORKER = "noop"
ACP_PROCESS = "turn-agent"
AGENTS = {"OAH": IN_WORKER, "OAH with an ACP process": ACP_PROCESS}
PEERS = ("DBOS", "Procrastinate", "PgQueuer")
SLOTS = (16, 64)
TURNS = 1_024
ROUNDS = 3
COMPONENTS = ("API", "Worker", "Controller", "PostgreSQL", "Valkey")
_RECORDS = """
SELECT (SELECT count(*) FROM run_steps WHERE kind = 'tool' AND outcome = 'completed'),
  (SELECT coalesce(sum(output_tokens), 0) FROM workspace_usage)
"""


@dataclass(frozen=True)
class Drain:
    """The turns per second of one drained queue, and each component's CPU milliseconds per turn."""

    rate: float
    cpu_ms: Mapping[str, float]


@dataclass(frozen=True)
class TurnLoad:
    """A deployment with one worker, and sessions whose agents are warm."""

    deployment: Deployment
    sessions: Sequence[str]
    turn: workload.Turn = field(default_factory=workload.Turn)
    turns_per_viewer: int = workload.TURNS_PER_VIEWER

    def fill(self, turns: int) -> None:
        """Pause dispatch and queue the turns."""
        self.deployment.client.pause("all")
        self.deployment.submit(self.sessions, turns, self.turn.to_input())

    def drain(self, turns: int) -> Drain:
        """Execute the queued turns with their viewers, and check that every record was stored."""
        deployment = self.deployment
        queued = deployment.env.query("SELECT id FROM runs WHERE status = 'queued' ORDER BY id")
        watched = [run_id for (run_id,) in queued[:: self.turns_per_viewer]]
        [before] = deployment.env.query(_RECORDS)
        key = key_path(deployment.env.directory / "data")
        with ExitStack() as clients, ThreadPoolExecutor(len(watched)) as pool:
            streams = [
                clients.enter_context(Client(deployment.url, key)).stream(run_id, timeout=TIMEOUT_SECONDS)
                for run_id in watched
            ]
            list(pool.map(next, streams))  # Each viewer has received `run.queued`.
            with deployment.cpu_per_run(turns) as cpu:
                viewers = [pool.submit(list, stream) for stream in streams]
                deployment.drain()
                seen = {sum(map(_ends_tool_call, each.result())) for each in viewers}
        [after] = deployment.env.query(_RECORDS)
        stored = [(now - then) / turns for now, then in zip(after, before, strict=True)]
        if seen != {self.turn.calls} or stored != [self.turn.calls, workload.OUTPUT_TOKENS]:
            raise RuntimeError(f"records are missing: viewers saw {seen} calls; calls and tokens per turn: {stored}")
        return Drain(runs_per_second(deployment.completed(turns)), {name: us / 1e3 for name, us in cpu.items()})


@contextmanager
def prepare_load(deployment: Deployment, agent: str, slots: int) -> Iterator[TurnLoad]:
    """Start a worker for one of `AGENTS`, and complete one turn in each session."""
    command = [sys.executable, "-S", "-m", "benchmarks.turn_agent"]
    profile = f'name = "{ACP_PROCESS}"\nkind = "acp"\nargv = {json.dumps(command)}\n[env]\nPYTHONPATH = "{ROOT}"\n'
    (deployment.env.directory / "data" / PROFILES_DIR / f"{ACP_PROCESS}.toml").write_text(profile)
    with deployment.worker(slots, agent, (sys.executable, "-P", "-m", "benchmarks.turn_worker")):
        load = TurnLoad(deployment, deployment.create_sessions(workload.SESSIONS_PER_SLOT * slots, agent))
        load.fill(len(load.sessions))
        deployment.drain()
        yield load


def measure(*, quick: bool) -> Report:
    """Measure all systems in several rounds, because a shared machine's speed drifts, and report the medians."""
    turns, rounds, sizes = (32, 1, (4,)) if quick else (TURNS, ROUNDS, SLOTS)
    peers = Peers()
    peers.install_python_queues()
    rates: dict[tuple[str, int], list[float]] = defaultdict(list)
    drains: dict[tuple[str, int], list[Drain]] = defaultdict(list)
    for slots in sizes * rounds:
        with deploy() as deployment:
            for name, agent in AGENTS.items():
                progress(f"{name}, slots: {slots}")
                with prepare_load(deployment, agent, slots) as load:
                    load.fill(turns)
                    drains[name, slots].append(load.drain(turns))
                    rates[name, slots].append(drains[name, slots][-1].rate)
            deployment.env.stop()
            for name in PEERS:
                progress(f"{name}, slots: {slots}")
                rates[name, slots].append(peers.measure_turns(name, deployment.env.database, turns=turns, slots=slots))
    rate_table = _format_rates({key: median(values) for key, values in rates.items()}, sizes)
    costs = (
        [f"{name}, {slots} slots", *(median(each.cpu_ms[part] for each in found) for part in COMPONENTS)]
        for (name, slots), found in sorted(drains.items())
    )
    cost_table = table(["CPU ms per turn", *COMPONENTS], costs)
    return Report(f"{rate_table}\n\n{cost_table}\n\n{describe_machine()}\nVersions: {peers.list_versions(PEERS)}.")


def _format_rates(rates: Mapping[tuple[str, int], float], sizes: Sequence[int]) -> str:
    header = ["System", *(f"Turns/s, {slots} slots" for slots in sizes), *(f"OAH ÷ it, {n} slots" for n in sizes)]
    rows = [
        [
            name,
            *(rates[name, slots] for slots in sizes),
            *(f"{rates['OAH', slots] / rates[name, slots]:.2f} ×" if name in PEERS else "" for slots in sizes),
        ]
        for name in (*AGENTS, *PEERS)
    ]
    return table(header, rows)


def _ends_tool_call(event: Event) -> bool:
    """Leave out the model calls, which the ACP driver also records as steps."""
    return event.type == "run.step_finished" and event.data["kind"] == "tool"

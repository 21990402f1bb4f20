"""Measure what checkpoints cost a long turn, how soon a lost turn continues, and what sleeping runs hold.

Claude Code makes 30 calls in a repository with 300 MB of npm packages. The turns with and without checkpoints run at
the same time, each on one core. A later turn loses its worker and its disk. Its restore lasts from the start of the new
attempt until the agent's process exists.
"""

import json
import os
import shutil
import subprocess
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import psutil

from benchmarks.deployment import TIMEOUT_SECONDS, deploy, seconds, timestamp, wait_until
from benchmarks.report import Report, describe_machine, progress, table
from benchmarks.snapshots import source_tree
from oah.adapters.mock_model import ModelRequest, Response
from oah.cli.supervisor.process import spawn_child
from oah.testing.fleet import Fleet
from tests.support.agents import continuing_agent, real_agents
from tests.support.harnesses.separate_disks import fleet_with_separate_disks
from tests.support.mocks.numbered_calls import PROMPT, NumberedCalls
from tests.support.servers.servers_sql import PostgresServer, running_postgres

AGENT = "claude-code-acp"
LEASE_SECONDS = 30
THINKING_SECONDS = 4
EDIT_AND_BUILD = "echo {n} >> README.md; seq {n} 9999 > new-{n}; tar c node_modules | gzip -1 | wc -c"
ASLEEP = "SELECT count(*) FROM runs WHERE status = 'waiting_tool' AND claim_token IS NULL"

Measurements = dict[str, float]


class ThinkingModel(NumberedCalls):
    """Pauses before each response, and records when each request arrived."""

    def __init__(self, command: str) -> None:
        super().__init__(AGENT, 1, command)
        self.asked_at: list[float] = []

    def next_planned(self, request: ModelRequest) -> Response | None:
        """Return the next numbered call."""
        if (response := super().next_planned(request)) is None:
            return None
        self.asked_at.append(time.time())
        return replace(response, wait=THINKING_SECONDS)


@dataclass(frozen=True)
class Setup:
    """A session of the real program whose working directory is the large repository."""

    fleet: Fleet
    model: ThinkingModel
    session: str

    def submit(self, calls: int, command: str) -> str:
        """Start a turn with this many calls."""
        self.model.count, self.model.command = self.model.count + calls, command
        return self.fleet.client.submit(self.session, PROMPT)["id"]

    def complete(self, run_id: str) -> float:
        """Wait for a run, and return its duration in seconds."""
        run = self.fleet.client.wait(run_id, timeout=3 * TIMEOUT_SECONDS)
        if run["error"] or run["warnings"] or run["file_warnings"]:
            raise RuntimeError(f"the run did not complete cleanly: {run}")
        return timestamp(run["ended_at"]) - timestamp(run["started_at"])


def _start(stack: ExitStack, postgres: PostgresServer, core: int, **settings: str) -> Setup:
    """Start a fleet whose workers and agents have one core."""

    def start_on_core(words: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
        cores = os.sched_getaffinity(0)
        os.sched_setaffinity(0, {core})
        try:
            return spawn_child(words, **options)
        finally:
            os.sched_setaffinity(0, cores)

    env = {"PATH": real_agents.path(AGENT), "OAH_WORKER__PROFILES": f'["{AGENT}"]', **settings}
    env["OAH_LEASE_SECONDS"] = str(LEASE_SECONDS)
    fleet = stack.enter_context(fleet_with_separate_disks(postgres, env, worker_starter=start_on_core))
    model = stack.enter_context(closing(ThinkingModel(f"cp -r {source_tree()}/. .")))
    provider = real_agents.environment(AGENT, model.url, Path(stack.enter_context(tempfile.TemporaryDirectory())))
    return Setup(fleet, model, fleet.client.create_session(AGENT, permissions="all", env=provider)["id"])


def _measure_turns(calls: int) -> Measurements:
    """Run the same turn with and without checkpoints at the same time, so that drift affects both."""
    cores = sorted(os.sched_getaffinity(0))
    with ExitStack() as stack, ThreadPoolExecutor(2) as pool:
        postgres = stack.enter_context(running_postgres())
        saving = _start(stack, postgres, cores[0])
        plain = _start(stack, postgres, cores[-1], OAH_WORKER__CHECKPOINT_SECONDS="0")
        progress("the first turn, which copies the repository")
        list(pool.map(lambda each: each.complete(each.submit(0, each.model.command)), (saving, plain)))
        progress("the long turn")
        own, other = pool.map(lambda each: each.complete(each.submit(calls, EDIT_AND_BUILD)), (saving, plain))
        return {
            "Long turn with checkpoints, s": own,
            "Long turn without checkpoints, s": other,
            "With ÷ without": own / other,
            **_measure_continuation(saving),
        }


def _measure_continuation(setup: Setup) -> Measurements:
    """Kill the worker in the middle of a turn and remove its disk. The other worker has none of the files."""
    progress("a kill")
    fleet, model = setup.fleet, setup.model
    asked = len(model.asked_at)
    run_id = setup.submit(8, "echo {n} >> README.md")
    wait_until(lambda: len(model.asked_at) > asked + 6)
    victim = fleet.worker_of(fleet.client.attempts(run_id)[-1]["worker_id"])
    [survivor] = (psutil.Process(fleet.pids[name]) for name in {"worker-1", "worker-2"} - {victim})
    idle = len(survivor.children(recursive=True))
    killed_at = time.time()
    fleet.kill(victim)
    shutil.move(fleet.data_dir.with_name(victim), fleet.data_dir.with_name("lost"))
    wait_until(lambda: any("claude-agent-acp" in line for line in _command_lines(survivor)[idle:]))
    launched_at = time.time()
    setup.complete(run_id)
    attempt = fleet.client.attempts(run_id)[-1]
    if not attempt["continued_from"]:
        raise RuntimeError(f"the turn was not continued: {attempt}")
    restore = launched_at - timestamp(attempt["started_at"])
    gap = min(at for at in model.asked_at if at > launched_at) - killed_at
    return {
        "Kill until the next model request, s": gap,
        "Of which the restore, s": restore,
        "Beyond the lease and the restore, s": gap - LEASE_SECONDS - restore,
    }


def _command_lines(parent: psutil.Process) -> list[str]:
    return [" ".join(each.as_dict(["cmdline"])["cmdline"] or ()) for each in parent.children(recursive=True)]


def _measure_sleep(count: int) -> Measurements:
    """Let scripted runs fall asleep on one worker, and then answer them all."""
    progress(f"{count} sleeping runs")
    with deploy() as deployment:
        client, env = deployment.client, deployment.env
        continuing_agent.install(env.directory / "data")
        settings = {"OAH_WORKER__SLEEP_SECONDS": "1", "OAH_HOMES_MODE": "archived"}
        with deployment.worker(16, continuing_agent.NAME, **settings) as worker:
            idle = len(worker.children(recursive=True))
            sessions = deployment.create_sessions(count, continuing_agent.NAME)
            deployment.submit(sessions, count, json.dumps([f"{continuing_agent.ASK}touch approved"]))
            wait_until(lambda: env.query(ASLEEP)[0][0] == count, interval=1)
            time.sleep(5)
            results = {
                "Sleeping runs": count,
                "Their processes": len(worker.children(recursive=True)) - idle,
                "Their leases": env.query("SELECT count(*) FROM session_owners")[0][0],
            }

            def answer_all() -> None:
                for (run_id,) in env.query("SELECT id FROM runs"):
                    client.send_input(run_id, "yes")
                wait_until(lambda: not env.query("SELECT 1 FROM runs WHERE ended_at IS NULL LIMIT 1"), interval=1)

            results["Answering and finishing them all, s"] = seconds(answer_all)
            completed = "SELECT count(*) FROM runs WHERE status = 'completed' AND attempt = 2"
            return results | {"Completed without another question": env.query(completed)[0][0]}


def measure(*, quick: bool) -> Report:
    """Measure a long turn of Claude Code, its continuation after a kill, and sleeping runs."""
    results = _measure_turns(2 if quick else 30) | _measure_sleep(20 if quick else 1000)
    return Report(f"{table(['Measure', 'Result'], results.items())}\n\n{describe_machine()}")

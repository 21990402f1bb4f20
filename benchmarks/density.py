"""Measure what live agents cost one worker, and what an idle `oah up` uses."""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path

import pexpect
import psutil

from benchmarks.deployment import Deployment, deploy, responds_ok, runs_per_second, seconds, wait_until
from benchmarks.report import Report, describe_machine, progress, table
from oah.cli.supervisor.stack import free_port

Row = tuple[str, str | float]
MIB = 2**20


def measure(*, quick: bool) -> Report:
    """Run each scenario on its own worker. Agents are held for longer than the default lease of 30 seconds."""
    shells, screens, commands, hold = (6, 2, 10, 3) if quick else (500, 50, 300, 35)
    with deploy() as deployment:
        rows = [
            *_idle_shells(deployment, shells, hold),
            *_redrawing_agents(deployment, screens, hold),
            *_cold_commands(deployment, commands),
        ]
    return Report(f"{table(['Measure', 'Result'], [*rows, *_idle_stack()])}\n\n{describe_machine()}")


def _idle_shells(deployment: Deployment, count: int, hold: int) -> list[Row]:
    progress(f"{count} idle shells")
    sessions = deployment.create_sessions(count, "shell")
    with deployment.worker(16, "shell", OAH_WORKER__PARKED=str(count)) as worker:
        deployment.client.execute("exit 0", agent="shell")  # Load the driver before taking the baseline.
        own = [worker, *worker.children()]
        before = _resident(own)
        deployment.submit(sessions, count, "kept=yes")
        deployment.drain()
        cpu, per_agent = _cpu_percent(own, hold), (_resident(own) - before) / count
        deployment.submit(sessions, count, 'test "$kept" = yes')
        deployment.drain()
        lost = sum(run["status"] != "completed" for run in deployment.client.runs(limit=count))
    return [
        ("Worker and PTY host without agents, MiB", before / MIB),
        (f"{count} idle shells: worker memory per agent", f"{per_agent / 1e6:.2f} MB"),
        (f"{count} idle shells: worker CPU, % of a core", cpu),
        (f"{count} idle shells: lost within {hold} s", lost),
    ]


def _redrawing_agents(deployment: Deployment, count: int, hold: int) -> list[Row]:
    progress(f"{count} redrawing agents")
    client, sessions = deployment.client, deployment.create_sessions(count, "inky")
    with deployment.worker(count, "inky") as worker:
        own = [worker, *worker.children()]
        before = _resident(own)
        deployment.submit(sessions, count, "[[say ready]]")
        deployment.drain()
        deployment.submit(sessions, count, f"[[sleep {hold}]]")
        wait_until(lambda: not client.runs(status="queued", limit=1))
        cpu, per_agent = _cpu_percent(own, hold - 1), (_resident(own) - before) / count
        deployment.drain()
        lost = [run for run in client.runs(limit=count) if (run["status"], run["attempt"]) != ("completed", 1)]
        for run in lost:
            print(f"lost: {run}", file=sys.stderr)
    return [
        (f"{count} redrawing agents: worker memory per agent, MB", per_agent / 1e6),
        (f"{count} redrawing agents: worker CPU, % of a core", cpu),
        (f"{count} redrawing agents: lost within {hold} s", len(lost)),
    ]


def _cold_commands(deployment: Deployment, count: int) -> list[Row]:
    progress("cold exec runs")
    deployment.client.pause("all")
    deployment.submit(deployment.create_sessions(count, "exec"), count, "echo done")
    with deployment.worker(8, "exec"), deployment.cpu_per_run(count) as cpu:
        deployment.drain()
    rate = runs_per_second(deployment.completed(count))
    bare = count / sum(seconds(_spawn_with_pexpect) for _ in range(count))
    return [
        ("Cold `exec` runs/s, 8 slots", rate),
        ("Cold `exec`: worker CPU per run, ms", cpu["Worker"] / 1e3),
        ("Bare pexpect spawns/s, one at a time", bare),
        ("Cold `exec` ratio", f"{rate / bare:.2f} × pexpect"),
    ]


def _spawn_with_pexpect() -> None:
    child = pexpect.spawn("sh", ["-c", "echo done"])
    child.expect(pexpect.EOF)
    child.wait()
    child.ptyproc.delayafterclose = 0  # By default, closing sleeps for 100 ms.
    child.close()


def _idle_stack() -> list[Row]:
    progress("an idle oah up")
    port = free_port()
    command = [Path(sys.executable).with_name("oah"), "up", "--port", str(port), "--gateway-port", str(free_port())]
    env = {name: value for name, value in os.environ.items() if not name.startswith("OAH_")}
    with tempfile.TemporaryDirectory() as directory:
        up = psutil.Popen(command, cwd=directory, env=env, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        try:
            wait_until(lambda: responds_ok(f"http://127.0.0.1:{port}/readyz", timeout=5))
            time.sleep(10)  # Workers check their profiles after the API is ready.
            # The embedded server is detached, so it is found by its directory.
            detached = [p for p in psutil.process_iter(["cwd", "cmdline"]) if directory in str(p.info)]
            processes = {up, *up.children(recursive=True), *detached}
            return [
                ("Idle `oah up`: processes", len(processes)),
                ("Idle `oah up`: sum of resident memory", f"{_resident(processes) / MIB:.2f} MiB"),
            ]
        finally:
            up.terminate()
            up.wait(120)


def _resident(processes: Iterable[psutil.Process]) -> int:
    return sum(process.memory_info().rss for process in processes)


def _cpu_percent(processes: list[psutil.Process], duration: float) -> float:
    for process in processes:
        process.cpu_percent()
    time.sleep(duration)
    return sum(process.cpu_percent() for process in processes)

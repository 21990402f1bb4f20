"""Measure the README's prompts as a user types them, beside the previous release and `claude -p`.

The CPU time and the memory are those of all processes, including the server and the agent. Only root can read a
worker's memory, so other users get only the times. `BENCH_PREVIOUS` may name a checkout of the previous release
that has its own `.venv`.
"""

import compileall
import ctypes
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pexpect
import psutil

from benchmarks.deployment import seconds, wait_until
from benchmarks.previous_release import PROJECT, previous_source
from benchmarks.report import Report, describe_machine, progress, table
from oah.adapters.mock_model import mock_model
from oah.cli.supervisor.stack import free_port
from tests.compatibility.versions import PREVIOUS
from tests.support.agents import real_agents
from tests.support.samples.git_repos import create_repository

OAH = Path(sys.executable).with_name("oah")
PROMPT = "Add a --verbose flag"
KINDS = (
    "The day's first prompt",
    "Follow-up with `-c`",
    "New conversation",
    "After the server has stopped",
    "First prompt in a second project",
)
_PR_SET_CHILD_SUBREAPER = 36
_QUIET_CORES = 0.25


class Cost(NamedTuple):
    """The elapsed and the CPU seconds of one command."""

    elapsed: float
    cpu: float


@dataclass(frozen=True)
class Release:
    """The command of a release, and the variables that select it."""

    command: Path
    env: Mapping[str, str]


@dataclass(frozen=True)
class Sample:
    """The cost of each kind of prompt in one project, and the memory with one agent and with no server."""

    costs: Sequence[Cost]
    megabytes: float
    preloader_megabytes: float


def read_cpu() -> float:
    """Return the CPU seconds of all descendants so far, including those that have exited."""
    own = psutil.Process()
    total = sum(own.cpu_times()[2:4])
    for process in own.children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            total += sum(process.cpu_times()[:4])
    return total


def read_megabytes() -> float:
    """Return the proportional set size of all descendants, or 0 without root."""
    if os.geteuid() != 0:
        return 0
    total = 0
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            total += process.memory_full_info().pss
    return total / 1e6


def wait_until_quiet() -> None:
    """Let a server finish its background work, as it does while a user reads the reply."""
    for _ in range(60):
        before = read_cpu()
        time.sleep(0.5)
        if read_cpu() - before < _QUIET_CORES * 0.5:
            return


def measure_cost(action: Callable[[], object]) -> Cost:
    """Run an action, and return its cost until it returns."""
    before = read_cpu()
    return Cost(seconds(action), read_cpu() - before)


def type_prompt(command: Sequence[str], project: Path, env: Mapping[str, str]) -> None:
    """Run a command as the foreground job of a shell in a terminal."""
    with pexpect.spawn(
        "/bin/bash", ["-mc", '"$@"; exit', "bash", *command], cwd=project, env=env, timeout=300
    ) as terminal:
        output = terminal.read()
        terminal.ptyproc.delayafterclose = 0
        if terminal.wait():
            raise RuntimeError(output.decode())


def measure_project(release: Release, variables: Mapping[str, str]) -> Sample:
    """Send the README's prompts in two new projects of a new user."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        project = create_repository(Path(home, "project"), {"a": b""})
        second = create_repository(Path(home, "second"), {"a": b""})
        env = {**variables, **release.env, "HOME": home, "OAH_API_PORT": str(free_port())}

        def send(*options: str, cwd: Path = project) -> Cost:
            wait_until_quiet()
            return measure_cost(partial(type_prompt, [str(release.command), "exec", *options, PROMPT], cwd, env))

        try:
            first = send()
            follow_up = _median([send("-c") for _ in range(3)])
            megabytes = read_megabytes()
            new_conversation = send()
            stop_server(project)
            preloader_megabytes = read_megabytes()
            return Sample(
                [first, follow_up, new_conversation, send(), send(cwd=second)], megabytes, preloader_megabytes
            )
        finally:
            for each in (project, second):
                subprocess.run([release.command, "down"], cwd=each, env=env, capture_output=True, check=True)


def stop_server(project: Path) -> None:
    """End a project's server as five idle minutes would, and wait for its processes. `oah down` would end more."""
    command = f"oah.cli.supervisor.private_main {project}"
    for process in psutil.Process().children(recursive=True):
        with suppress(psutil.NoSuchProcess):
            if " ".join(process.cmdline()).endswith(command):
                process.terminate()
                wait_until(partial(_has_exited, process))
    wait_until_quiet()


def _has_exited(process: psutil.Process) -> bool:
    with suppress(psutil.NoSuchProcess):
        return bool(process.status() == psutil.STATUS_ZOMBIE)
    return True


def measure_alone(variables: Mapping[str, str]) -> Cost:
    """Send the prompt with `claude -p`."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        project = create_repository(Path(home, "project"), {"a": b""})
        env = {**variables, "HOME": home, "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1"}
        run = partial(subprocess.run, ["claude", "-p", PROMPT], cwd=project, env=env, input=b"", capture_output=True)
        return _median([measure_cost(partial(run, check=True)) for _ in range(3)])


@contextmanager
def open_previous() -> Iterator[Release]:
    """Yield the previous release."""
    if checkout := os.environ.get("BENCH_PREVIOUS"):
        yield Release(Path(checkout, ".venv/bin/oah"), {"PYTHONDONTWRITEBYTECODE": "1"})
        return
    with previous_source() as source:
        yield Release(OAH, {"PYTHONPATH": str(source)})


def measure(*, quick: bool) -> Report:
    """Alternate the two releases and the program alone."""
    machine = describe_machine()
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)  # Servers stay descendants after their command.
    compileall.compile_dir(PROJECT / "oah", quiet=1)
    current: list[Sample] = []
    previous: list[Sample] = []
    alone = []
    with tempfile.TemporaryDirectory() as name, mock_model(pause_seconds=0) as model, open_previous() as earlier:
        env = real_agents.environment("claude-code-acp", model.url, Path(name))
        # The previous release's README also installs the ACP adapter.
        env |= {"PATH": real_agents.path("claude-code", real_agents.package_of("claude-code-acp"))}
        env |= {"HTTPS_PROXY": model.url, "NO_PROXY": "127.0.0.1"}
        releases = [(current, Release(OAH, {})), (previous, earlier)]
        for number in range(1 if quick else 3):
            progress(f"round {number + 1}")
            alone.append(measure_alone(env))
            for samples, release in releases:
                samples.append(measure_project(release, env))
            releases.reverse()
    return _build_report(current, previous, _median(alone), machine)


def _build_report(current: Sequence[Sample], previous: Sequence[Sample], alone: Cost, machine: str) -> Report:
    own, before = (list(map(_median, zip(*(s.costs for s in each), strict=True))) for each in (current, previous))
    memory, memory_before = (statistics.median(s.megabytes for s in each) for each in (current, previous))
    rows = [
        [kind, cost.elapsed, cost.cpu, _ratio(cost.elapsed, alone.elapsed), _ratio(cost.cpu, alone.cpu)]
        for kind, cost in zip(KINDS, own, strict=True)
    ]
    rows.append(["`claude -p`", alone.elapsed, alone.cpu, None, None])
    header = ["Prompt", "Elapsed, s", "CPU, s", "Elapsed ÷ `claude -p`", "CPU ÷ `claude -p`"]
    compared: list[list[str | float]] = [
        [f"{kind}, {name}", new, old, _ratio(new, old)]
        for kind, cost, earlier in zip(KINDS, own, before, strict=True)
        for name, new, old in zip(("elapsed s", "CPU s"), cost, earlier, strict=True)
    ]
    sizes = "Measuring the memory needs root."
    if memory:
        compared.append(["Server with one agent, MB", memory, memory_before, _ratio(memory, memory_before)])
        preloader = statistics.median(sample.preloader_megabytes for sample in current)
        sizes = (
            f"The server, one idle agent and the preloader take {memory:.0f} MB (PSS). "
            f"The preloader alone takes {preloader:.0f} MB."
        )
    return Report(
        f"{table(header, rows)}\n\n{sizes}\n\n{machine}",
        comparison=table(["Measure", "OAH", f"OAH {PREVIOUS}", "Ratio"], compared),
    )


def _median(costs: Sequence[Cost]) -> Cost:
    return Cost(*map(statistics.median, zip(*costs, strict=True)))


def _ratio(own: float, other: float) -> str:
    return f"{own / other:.2f} ×"

"""Compare the CPU time and the memory of a directly driven agent with the program alone and with its ACP adapter."""

import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil

from benchmarks.report import Report, describe_machine, progress, table
from benchmarks.turns import PROMPT, direct_commands
from oah.adapters.mock_model import MockModel, mock_model
from oah.client import Client
from oah.testing.fleet import Fleet
from tests.support import eventually
from tests.support.agents import real_agents
from tests.support.samples.git_repos import create_repository

_HEADER = (
    *("Program", "CPU alone, s", "CPU direct, s", "CPU over ACP, s", "Direct ÷ alone"),
    *("Private direct, MB", "Private over ACP, MB", "Direct ÷ ACP"),
)


def list_processes(project: Path) -> Iterator[psutil.Process]:
    """Yield an agent's processes, which are the only ones that work in its project."""
    return (each for each in psutil.process_iter(["cwd"]) if each.info["cwd"] == str(project))


def measure_cpu_at_request(model: MockModel, project: Path) -> float:
    """Wait for the held model request, and return the CPU time of the project's processes and their ended children."""
    eventually(lambda: model.requests_containing(PROMPT), within=120, every=0.005)
    total = 0.0
    for process in list_processes(project):
        with suppress(psutil.NoSuchProcess):
            total += sum(process.cpu_times()[:4])
    model.let_go()
    return total


def hold_next_request(model: MockModel) -> None:
    """Keep the agent at its first request, so that no later work is counted."""
    model.forget()
    model.hold(PROMPT)


def start_alone(program: str, model: MockModel, root: Path) -> float:
    """Run the program's own command in a new home, and return its CPU time until the first request."""
    home = Path(tempfile.mkdtemp(dir=root))
    project = create_repository(home / "project", {"a": b""})
    env = real_agents.environment(program, model.url, home) | {"HOME": str(home)}
    env |= {"HTTPS_PROXY": model.url, "NO_PROXY": "127.0.0.1", "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1"}
    hold_next_request(model)
    null = subprocess.DEVNULL
    with subprocess.Popen(
        direct_commands(model.url)[program], cwd=project, env=env, stdin=null, stdout=null, stderr=null
    ):
        return measure_cpu_at_request(model, project)


def start_session(client: Client, agent: str, model: MockModel, root: Path) -> tuple[float, Path]:
    """Complete a new session's first turn. Return the CPU time until its first request, and its project."""
    project = create_repository(Path(tempfile.mkdtemp(dir=root), "project"), {"a": b""})
    session = client.create_session(agent, cwd=project, env=real_agents.environment(agent, model.url, root))
    hold_next_request(model)
    run = client.submit(session, PROMPT)
    cpu_seconds = measure_cpu_at_request(model, project)
    if error := client.wait(run, timeout=120)["error"]:
        raise RuntimeError(error)
    return cpu_seconds, project


def measure_private_megabytes(project: Path) -> float:
    """Return the memory that only this agent's processes map."""
    return sum(process.memory_full_info().uss for process in list_processes(project)) / 1e6


def measure_program(client: Client, program: str, model: MockModel, root: Path, rounds: int) -> list[str | float]:
    """Alternate the three ways to start a program. Every agent stays, so that they share what they can."""
    progress(program)
    samples = [
        (
            start_alone(program, model, root),
            *(start_session(client, program + end, model, root) for end in ("-direct", "-acp")),
        )
        for _ in range(rounds)
    ]
    alone, *drivers = zip(*samples, strict=True)
    baseline = statistics.median(alone)
    cpu = [statistics.median(seconds for seconds, _ in each) for each in drivers]
    memory = [statistics.median(measure_private_megabytes(project) for _, project in each) for each in drivers]
    for session in client.sessions(state="open"):
        client.close_session(session)
    return [program, baseline, *cpu, f"{cpu[0] / baseline:.2f} ×", *memory, f"{memory[0] / memory[1]:.2f} ×"]


def measure(*, quick: bool) -> Report:
    """Measure both programs against a model that answers at once."""
    rounds = 2 if quick else 5
    machine = describe_machine()
    env = {"PATH": real_agents.path("claude-code", "codex", *real_agents.ACP_ADAPTERS)}
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name,
        mock_model(pause_seconds=0) as model,
        Fleet(Path(name, "data"), workers=1, slots=4 * rounds, lease_seconds=60, env=env) as fleet,
    ):
        rows = [measure_program(fleet.client, each, model, Path(name), rounds) for each in ("claude-code", "codex")]
    return Report("\n\n".join([table(_HEADER, rows), machine]))

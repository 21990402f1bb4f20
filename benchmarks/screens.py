"""Compare the CPU that a worker needs to watch working screens with that of the previous release."""

import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psutil

from benchmarks.deployment import Deployment, deploy, wait_until
from benchmarks.previous_release import previous_source
from benchmarks.report import Report, describe_machine, progress, table
from oah.adapters.mock_model import MockModel, mock_model
from tests.compatibility.versions import PREVIOUS
from tests.support.agents import real_agents
from tests.support.samples.git_repos import create_repository

AGENTS = 3
PROMPT = "Say hello"
_SETTLING_SECONDS = 5


@contextmanager
def watch_spinners(deployment: Deployment, agent: str, root: Path) -> Iterator[psutil.Process]:
    """Yield a worker whose agents wait for the model. Afterwards, check that their turns complete."""
    with mock_model() as model, deployment.worker(AGENTS, agent, PATH=real_agents.path(agent)) as worker:
        model.hold(PROMPT)
        prompts = [f"{PROMPT} {number}" for number in range(AGENTS)]
        for prompt in prompts:
            deployment.client.submit(_create_session(deployment, agent, model, root), prompt)
        wait_until(lambda: all(map(model.requests_containing, prompts)))
        yield worker
        model.let_go()
        deployment.drain()
        deployment.completed(AGENTS)


def _create_session(deployment: Deployment, agent: str, model: MockModel, root: Path) -> str:
    project = create_repository(Path(tempfile.mkdtemp(dir=root), "project"), {"a": b""})
    env = real_agents.environment(agent, model.url, root)
    return deployment.client.create_session(agent, cwd=project, env=env)["id"]


def sample_percent(workers: Sequence[psutil.Process], seconds: float) -> list[float]:
    """Return each worker's share of a core in the same period, without its child processes."""
    time.sleep(_SETTLING_SECONDS)
    for worker in workers:
        worker.cpu_percent()
    time.sleep(seconds)
    return [worker.cpu_percent() for worker in workers]


def measure(*, quick: bool) -> Report:
    """Run both releases side by side, with one program at a time."""
    machine = describe_machine()
    rows = []
    with (
        tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name,
        previous_source() as source,
        deploy() as current,
        deploy(source) as previous,
    ):
        for agent in ("codex", "claude-code"):
            progress(agent)
            with ExitStack() as stack:
                workers = [stack.enter_context(watch_spinners(each, agent, Path(name))) for each in (current, previous)]
                own, before = sample_percent(workers, 2 if quick else 20)
            rows.append([f"`{agent}`", own, before, f"{own / before:.2f} ×"])
    header = [f"Worker with {AGENTS} agents, % of a core", "OAH", f"OAH {PREVIOUS}", "Ratio"]
    return Report("", comparison=f"{table(header, rows)}\n\n{machine}")

"""Measure a real Claude Code turn in a repository: through OAH, under a bare client, and as an RQ job.

The turn makes ten tool calls and edits one file. The model answers at once, and neither it nor the git server is
counted. Each system continues a conversation of its own, and returns the reply. OAH and the job also return the diff.
"""

import json
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import fmean, median

import psutil
from rq import Queue

from benchmarks.changes import EDIT, GitServer
from benchmarks.deployment import TIMEOUT_SECONDS, deploy
from benchmarks.previous_release import previous_source
from benchmarks.report import Report, describe_machine, progress, table
from benchmarks.world import cpu_seconds
from oah.adapters.mock_model import MockModel, Response, mock_model
from tests.compatibility.versions import PREVIOUS
from tests.support.agents import real_agents
from tests.support.samples.git_repos import git
from tests.support.servers.servers_redis import RealServer, valkey_binary

AGENT = "claude-code-direct"
ROUNDS = 15
TOOL_CALLS = 10
REPLY = "The file is changed."
BARE, JOB = "Claude Code under a bare client", "An RQ job with `claude -p --resume` and `git diff`"
_CLAUDE = ("claude", "-p", "--permission-mode=acceptEdits", "--allowedTools=Bash")
_WARM_UP_ROUNDS = 2
_SETTLING_SECONDS = 0.5
"""The time after a result in which a system's remaining work is still counted."""
_IDLE_SECONDS = 1.0
"""The time after that in which only a system's timers run."""


@dataclass(frozen=True)
class System:
    """A way to run turns.

    Attributes:
        run_turn: Sends a prompt, and returns the reply once the result is available.
        parts: Returns the processes of each measured part. A process counts with its descendants.
    """

    run_turn: Callable[[str], str]
    parts: Callable[[], Mapping[str, Sequence[int]]]

    def measure(self, model: MockModel) -> dict[str, float]:
        """Return a turn's elapsed seconds, each part's CPU seconds, and the timers' CPU seconds per second.

        Timers run with or without a turn, so their share is subtracted from each part.
        """
        commands = [*(f"wc -l src/{number}.txt" for number in range(1, TOOL_CALLS)), EDIT]
        prompt = model.plan(*(Response(tool="Bash", arguments={"command": each}) for each in commands), REPLY)
        parts = self.parts()
        before = {name: cpu_seconds(pids) for name, pids in parts.items()}
        began = time.perf_counter()
        reply = self.run_turn(f"Change the file. {prompt}")
        elapsed = time.perf_counter() - began
        time.sleep(_SETTLING_SECONDS)
        if REPLY not in reply:
            raise RuntimeError(f"the turn did not complete: {reply}")
        after = {name: cpu_seconds(pids) for name, pids in parts.items()}
        time.sleep(_IDLE_SECONDS)
        timers = {name: (cpu_seconds(pids) - after[name]) / _IDLE_SECONDS for name, pids in parts.items()}
        used = {name: after[name] - before[name] - timers[name] * (elapsed + _SETTLING_SECONDS) for name in parts}
        return {"elapsed": elapsed, "timers": timers["total"], **used}


@dataclass(frozen=True)
class Site:
    """The model, the git server and the directory that all systems use."""

    model: MockModel
    server: GitServer
    root: Path

    @property
    def provider(self) -> dict[str, str]:
        """The variables that point Claude Code at the model."""
        return real_agents.environment(AGENT, self.model.url, self.root)

    def clone(self) -> tuple[Path, dict[str, str]]:
        """Return a clone of a new repository, and the variables for a Claude Code with a home of its own."""
        home = Path(tempfile.mkdtemp(dir=self.root))
        git(home, "clone", "-q", self.server.add_repository(), "clone")
        offline = {"HTTPS_PROXY": self.model.url, "NO_PROXY": "127.0.0.1"}
        env = {**self.provider, **offline, "HOME": str(home), "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1"}
        return home / "clone", env


def _require_edit(diff: bytes) -> None:
    if b"+++ b/src/0.txt" not in diff:
        raise RuntimeError("the diff lacks the edit")


@contextmanager
def start_oah(site: Site, source: Path | None = None) -> Iterator[System]:
    """Start an API, a controller and a worker on PostgreSQL. `source` holds another release to run."""
    settings = {"PATH": site.provider["PATH"], "OAH_WORKER__REPOSITORIES": site.server.url}
    with deploy(source) as deployment, deployment.worker(1, AGENT, **settings) as worker:
        client = deployment.client
        repository = {"url": site.server.add_repository()}
        session = client.create_session(AGENT, repository=repository, env=site.provider, permissions="all")

        def run_turn(prompt: str) -> str:
            run = client.wait(client.submit(session, prompt), timeout=TIMEOUT_SECONDS)
            _require_edit(client.diff(run))
            return client.output(run)

        def list_parts() -> dict[str, Sequence[int]]:
            agents = [each.pid for each in worker.children(recursive=True) if _is_agent(each)]
            return {"total": list(deployment.pids.values()), "worker": [worker.pid], "agent": agents[:1]}

        yield System(run_turn, list_parts)


def _is_agent(process: psutil.Process) -> bool:
    try:
        return process.name().startswith("claude")
    except psutil.NoSuchProcess:
        return False


@contextmanager
def start_bare_client(site: Site) -> Iterator[System]:
    """Keep the program running, and write each prompt to its standard input."""
    cwd, env = site.clone()
    command = [*_CLAUDE, "--input-format=stream-json", "--output-format=stream-json", "--verbose"]
    with subprocess.Popen(command, cwd=cwd, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:

        def run_turn(prompt: str) -> str:
            assert program.stdin is not None
            assert program.stdout is not None
            message = {"type": "user", "message": {"role": "user", "content": prompt}}
            program.stdin.write(f"{json.dumps(message)}\n".encode())
            program.stdin.flush()
            return next(str(each["result"]) for each in map(json.loads, program.stdout) if each["type"] == "result")

        yield System(run_turn, lambda: {"total": [program.pid], "agent": [program.pid]})
    _require_edit(subprocess.check_output(["git", "diff"], cwd=cwd))


@contextmanager
def start_rq(site: Site) -> Iterator[System]:
    """Start Valkey and RQ's cheapest worker, which does not fork."""
    cwd, env = site.clone()
    conversation = uuid.uuid4()
    options = iter([f"--session-id={conversation}"])
    with ExitStack() as stack:
        redis = RealServer("valkey", valkey_binary())
        stack.callback(redis.remove)
        redis.start()
        assert redis.process is not None
        command = [sys.executable, "-m", "rq.cli", "worker", "-q", "-u", redis.url, "-w", "rq.worker.SimpleWorker"]
        worker = stack.enter_context(subprocess.Popen(command, cwd=cwd, env=env, stdin=subprocess.DEVNULL))
        stack.callback(worker.terminate)
        queue = Queue(connection=redis.client())
        pids = [worker.pid, redis.process.pid]

        def run_turn(prompt: str) -> str:
            claude = [*_CLAUDE, next(options, f"--resume={conversation}"), "--", prompt]
            job = queue.enqueue("subprocess.check_output", ["sh", "-c", '"$@" && git diff', "sh", *claude])
            result = job.latest_result(timeout=TIMEOUT_SECONDS)
            if result is None or result.return_value is None:
                raise RuntimeError(f"the job failed: {result and result.exc_string}")
            _require_edit(result.return_value)
            return bytes(result.return_value).decode()

        yield System(run_turn, lambda: {"total": pids})


def measure(*, quick: bool) -> Report:
    """Alternate the systems, and report the medians of their turns after the first two."""
    machine = describe_machine()
    samples: dict[str, list[dict[str, float]]] = defaultdict(list)
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp", ignore_cleanup_errors=True)))
        site = Site(stack.enter_context(mock_model(pause_seconds=0)), stack.enter_context(GitServer(root)), root)
        threading.Thread(target=site.server.serve_forever, daemon=True).start()
        stack.callback(site.server.shutdown)
        previous = start_oah(site, stack.enter_context(previous_source()))
        starts = {"OAH": start_oah(site), PREVIOUS: previous, BARE: start_bare_client(site), JOB: start_rq(site)}
        systems = {name: stack.enter_context(start) for name, start in starts.items()}
        for number in range(_WARM_UP_ROUNDS + (2 if quick else ROUNDS)):
            progress(f"round {number}")
            for name, system in systems.items():
                samples[name].append(system.measure(site.model))
            site.model.forget()
    return _build_report({name: found[_WARM_UP_ROUNDS:] for name, found in samples.items()}, machine)


def _build_report(samples: Mapping[str, Sequence[Mapping[str, float]]], machine: str) -> Report:
    def read(name: str, part: str) -> float:
        return median(each[part] for each in samples[name])

    def compare(name: str, part: str) -> str:
        return "" if name == "OAH" else f"{read('OAH', part) / read(name, part):.2f} ×"

    def read_timers(name: str) -> float:
        return 1000 * fmean(each["timers"] for each in samples[name])  # A median would show the clock's steps of 10 ms.

    header = ["System", "Elapsed, s", "CPU, s", "OAH's time ÷ it", "OAH's CPU ÷ it", "Timers, CPU ms per second"]
    rows: list[list[str | float]] = [
        [
            name,
            *(read(name, part) for part in ("elapsed", "total")),
            *(compare(name, part) for part in ("elapsed", "total")),
            f"{read_timers(name):.0f}",
        ]
        for name in ("OAH", BARE, JOB)
    ]
    delay = f"OAH adds {read('OAH', 'elapsed') - read(BARE, 'elapsed'):.2f} s to the bare client's turn."
    own, before = (median(each["worker"] - each["agent"] for each in samples[name]) for name in ("OAH", PREVIOUS))
    shares = f"Of OAH's CPU time, Claude Code takes {read('OAH', 'agent'):.2f} s, and the worker with git {own:.2f} s."
    compared: list[str | float] = ["The worker's side, without the agent", own, before, f"{own / before:.2f} ×"]
    return Report(
        f"{table(header, rows)}\n\n{delay} {shares}\n\n{machine}",
        comparison=table(["CPU, s", "OAH", f"OAH {PREVIOUS}", "Ratio"], [compared]),
    )

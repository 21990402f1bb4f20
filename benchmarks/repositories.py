"""Measure the CPU time and the storage of turns in large repositories, beside the previous release.

Claude Code runs against a model that answers at once. The CPU time is that of the API, the controller and the worker
with their child processes, such as git. The agent and the check are not counted.
"""

import json
import os
import random
import resource
import signal
import statistics
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from benchmarks.previous_release import PROJECT, previous_source
from benchmarks.report import Report, describe_machine, progress, table
from benchmarks.world import cpu_seconds
from oah import __version__
from oah.adapters.mock_model import mock_model
from oah.testing.fleet import Fleet
from tests.compatibility.versions import PREVIOUS
from tests.support.agents import real_agents
from tests.support.mocks.git_server import SSH
from tests.support.samples.git_repos import git
from tests.support.servers.servers_redis import RealServer, valkey_binary

AGENT = "claude-code-acp"
HISTORY_COMMITS = 2000
FILES_PER_COMMIT = 3
WORDS_PER_FILE = 333
EDIT = f"Edit a file.\n\n[[use:Bash {json.dumps({'command': 'date +%N >> src/0/0/0.txt'})}]]"
ROUNDS = 5
TURNS: tuple[tuple[str, str, dict[str, Any]], ...] = (
    ("Unchanged turn", "Say hello", {}),
    ("Edit, check and push", EDIT, {"publish": {}}),
)


class Repository:
    """A bare repository of 3 kB files. Its commit `later` is ten small commits ahead of `first`."""

    def __init__(self, path: Path, files: int) -> None:
        self.path = path
        self._files = files
        self._random = random.Random(1)
        self._words = [self._random.randbytes(4).hex() for _ in range(2000)]
        git(path.parent, "init", "-q", "--bare", "-b", "main", str(path))
        commits = [self._commit(range(files)), *(self._small_commit() for _ in range(HISTORY_COMMITS + 10))]
        git(path, "fast-import", "--quiet", stdin=b"".join(commits))
        self.first, self.later = git(path, "rev-parse", "main~10", "main").split()

    def _small_commit(self) -> bytes:
        return self._commit(self._random.sample(range(self._files), FILES_PER_COMMIT))

    def _commit(self, numbers: range | list[int]) -> bytes:
        parts = [b"commit refs/heads/main\ncommitter Test <test@example.org> 1700000000 +0000\ndata 0\n"]
        for number in numbers:
            text = "\n".join(self._random.choices(self._words, k=WORDS_PER_FILE)).encode()
            path = b"src/%d/%d/%d.txt" % (number // 1000, number // 25 % 40, number)
            parts.append(b"M 100644 inline %b\ndata %d\n%b\n" % (path, len(text), text))
        return b"".join(parts)

    def move_main(self, commit: str) -> None:
        """Set the default branch."""
        git(self.path, "update-ref", "refs/heads/main", commit)


@dataclass(frozen=True)
class Trial:
    """A deployment of one release, with one worker."""

    root: Path
    fleet: Fleet
    repository: Repository
    provider: dict[str, str]

    def turn(self, session: str, prompt: str = "Say hello", **options: Any) -> float:
        """Run a turn, and return OAH's CPU seconds."""
        client = self.fleet.client
        before = self._cpu_seconds()
        run = client.wait(client.submit(session, prompt, **options), timeout=900)
        used = self._cpu_seconds() - before
        result = client.result(run["id"])
        if run["error"] or run["warnings"] or run["file_warnings"] or result["diff"]["files"] != (prompt == EDIT):
            raise RuntimeError(f"the run did not complete cleanly: {result}")
        return used

    def start_session(self) -> tuple[str, float, int]:
        """Run a new session's first turn. Return its ID, its CPU seconds and the bytes that it stored."""
        before = self._stored_bytes()
        repository = {"url": f"ssh://127.0.0.1{self.repository.path}", "check": "true"}
        session = self.fleet.client.create_session(AGENT, permissions="all", env=self.provider, repository=repository)
        seconds = self.turn(session["id"])
        return session["id"], seconds, self._stored_bytes() - before

    def replace_worker(self) -> None:
        """Start the worker again on an empty disk."""
        self.fleet.signal(0, signal.SIGTERM)
        self.fleet.wait_exit(0, within=120)
        (self.root / "worker").rename(self.root / "lost")
        self.fleet.restart(0)

    def time_git_status(self, session: str) -> float:
        """Return the CPU seconds of `git status` in a session's clone."""
        before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
        git(self.root / "worker/work" / session, "--no-optional-locks", "status")
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before

    def _cpu_seconds(self) -> float:
        return cpu_seconds(list(self.fleet.pids.values())) - cpu_seconds([self.fleet.host_pid(0)])

    def _stored_bytes(self) -> int:
        return sum(path.stat().st_size for path in (self.root / "blobs").rglob("*") if path.is_file())


@contextmanager
def deploy(repository: Repository, source: Path, **settings: str) -> Iterator[Trial]:
    """Start the release whose package is in `source`. `settings` are further variables of its processes."""
    repository.move_main(repository.first)
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="oah-", dir="/var/tmp")))
        root.chmod(0o755)
        (root / "bin").mkdir()
        (root / "bin/ssh").write_text(SSH)
        (root / "bin/ssh").chmod(0o755)
        redis = RealServer("valkey", valkey_binary())
        stack.callback(redis.remove)
        redis.start()
        env = {
            "PYTHONPATH": str(source),
            "PATH": f"{root / 'bin'}{os.pathsep}{real_agents.path(AGENT)}",
            "OAH_BLOBS_DIR": str(root / "blobs"),
            "OAH_HOMES_MODE": "archived",
            "OAH_SECRETS_KEY": "dummy-" * 8,
            "OAH_WORKER__PROFILES": json.dumps([AGENT]),
            "OAH_WORKER__REPOSITORIES": "ssh://",
            **settings,
        }
        own = {"worker-1": {"OAH_DATA_DIR": str(root / "worker")}}
        fleet = Fleet(root / "api", workers=1, redis_url=redis.url, lease_seconds=30, env=env, own=own)
        provider = real_agents.environment(AGENT, stack.enter_context(mock_model(pause_seconds=0)).url, root)
        yield Trial(root, stack.enter_context(fleet), repository, provider)


class Column:
    """The measurements of one release."""

    def __init__(self, trial: Trial) -> None:
        """Start the sessions, and measure their first turns."""
        self._trial = trial
        self._seconds: dict[str, list[float]] = defaultdict(list)
        self._status: list[float] = []
        moved, first_seconds, first_bytes = trial.start_session()
        _, second_seconds, second_bytes = trial.start_session()
        self._seconds |= {"First turn": [first_seconds], "First turn of a second session": [second_seconds]}
        self._stored = {"Stored by the first session": first_bytes, "Stored by a second session": second_bytes}
        trial.repository.move_main(trial.repository.later)
        self._stored["The same, ten commits later"] = trial.start_session()[2]
        trial.replace_worker()
        trial.fleet.wait_workers(within=120)
        unmoved, _, self._stored["The same, on a new worker"] = trial.start_session()
        fork = trial.fleet.client.fork_session(unmoved)["id"]
        self._sessions = {"": unmoved, ", after a fork": fork, ", after a move": moved}
        trial.turn(fork)
        trial.turn(moved)

    def measure_round(self, kind: str, prompt: str, options: Mapping[str, Any]) -> None:
        """Measure a turn in each session. `git status` runs in between, because a shared machine's speed drifts."""
        for suffix, session in self._sessions.items():
            self._seconds[f"{kind}{suffix}"].append(self._trial.turn(session, prompt, **options))
            self._status += [self._trial.time_git_status(session) for _ in range(3)]

    def describe(self) -> dict[str, str]:
        """Return the table's cells by row."""
        status = statistics.median(self._status)
        seconds = {name: statistics.median(values) for name, values in self._seconds.items()}
        first_bytes = next(iter(self._stored.values()))
        return {
            "`git status`": f"{status:.3f} s",
            **{name: f"{value:.2f} s, {value / status:.1f} ×" for name, value in seconds.items()},
            **{name: f"{value / 1e6:.1f} MB, {value / first_bytes:.1%}" for name, value in self._stored.items()},
        }


def measure_releases(directory: Path, sources: Mapping[str, Path], files: int, rounds: int) -> dict[str, Column]:
    """Give each release the same work on its own copy of a repository, in alternating rounds."""
    with ExitStack() as stack:
        columns = {}
        for version, source in sources.items():
            progress(f"{files:,} files, {version}")
            repository = Repository(directory / f"{files}-{version}.git", files)
            columns[version] = Column(stack.enter_context(deploy(repository, source)))
        for turn in TURNS:
            for _ in range(rounds):
                for column in columns.values():
                    column.measure_round(*turn)
    return columns


def measure(*, quick: bool) -> Report:
    """Measure both releases at each size."""
    current, compared = {}, {}
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name, previous_source() as previous:
        sources = {__version__: PROJECT, PREVIOUS: previous}
        for files in (500,) if quick else (5_000, 50_000):
            columns = measure_releases(Path(name), sources, files, rounds=1 if quick else ROUNDS)
            current[f"{files:,} files"] = columns[__version__].describe()
            compared |= {f"{files:,} files, {version}": each.describe() for version, each in columns.items()}
    return Report(f"{_tabulate(current)}\n\n{describe_machine()}", comparison=_tabulate(compared))


def _tabulate(columns: Mapping[str, Mapping[str, str]]) -> str:
    rows = [[row, *(column.get(row) for column in columns.values())] for row in next(iter(columns.values()))]
    return table(["Measure", *columns], rows)

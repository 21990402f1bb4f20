"""Time everyday operations beside their floors, through the CLI and the SDK, at a usual size and at ten times that.

A floor is a Python process that loads httpx and click and makes one request. A transfer's floor adds `tar | tar`.
"""

from __future__ import annotations

import itertools
import os
import resource
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benchmarks.report import Report, describe_machine, progress, table
from benchmarks.world import OAH, cpu_seconds
from oah.core.model.storage.session_file import Upload
from oah.ports.file_archive import pack_uploads, read_page, split_batches
from oah.testing.fleet import Fleet

Operation = Callable[[], object]
_REQUEST = "import click, httpx, sys; httpx.get(sys.argv[1] + '/healthz', trust_env=False).raise_for_status()"


@dataclass(frozen=True)
class Case:
    """`prepare` runs outside the measurement. It returns a command's words, and the same operation for the SDK."""

    name: str
    prepare: Callable[[], tuple[Sequence[str], Operation | None]]
    tree: Path | None = None


class Bench:
    """A server with one worker, and a directory for local files."""

    def __init__(self, fleet: Fleet, root: Path, rounds: int) -> None:
        self.fleet = fleet
        self.client = fleet.client
        self._rounds = rounds
        self._paths = (root / f"files{number}" for number in itertools.count())

    def create_tree(self, files: int) -> Path:
        tree = next(self._paths)
        for number in range(files):
            (file := tree / f"d{number // 50}" / f"f{number}.py").parent.mkdir(parents=True, exist_ok=True)
            file.write_text(f"value = {number}\n" * 100)
        return tree

    def create_session(self, turns: int = 1) -> str:
        session = self.client.create_session("shell")["id"]
        self.run_turns(session, turns)
        return session

    def run_turns(self, session: str, turns: int = 1) -> None:
        runs = [self.client.submit(session, "echo done") for _ in range(turns)]
        self.client.wait(runs[-1]["id"], timeout=600)

    def prepare_upload(self, tree: Path) -> tuple[Sequence[str], Operation]:
        session = self.create_session()
        return ("session", "upload", session, str(tree), "tree"), partial(self.upload, session, tree)

    def prepare_download(self, session: str) -> tuple[Sequence[str], Operation]:
        target = next(self._paths)
        return ("session", "download", session, "tree", str(target)), partial(self._download, session, target)

    def upload(self, session: str, tree: Path) -> None:
        files = (Upload(f"tree/{each.relative_to(tree)}", each.read_bytes()) for each in tree.rglob("*.py"))
        for batch in split_batches(files):
            self.client.upload_archive(session, pack_uploads(batch))

    def _download(self, session: str, target: Path, after: str = "") -> None:
        page = read_page(self.client.download_archive(session, "tree", after=after))
        for member in page.members:
            (target / member.path).parent.mkdir(parents=True, exist_ok=True)
            (target / member.path).write_bytes(member.content or b"")
        if not page.is_last:
            self._download(session, target, page.members[-1].path)

    def measure(self, case: Case) -> list[object]:
        """Return a table row, with the median of each column."""
        progress(case.name)
        floors, commands, calls = [], [], []
        for _ in range(self._rounds):
            floors.append(self._count_cpu(partial(self._run_floor, case.tree)))
            commands.append(self._count_cpu(partial(self._run, *OAH, *case.prepare()[0])))
            if call := case.prepare()[1]:
                calls.append(self._count_cpu(call))
        floor, command = statistics.median(floors), statistics.median(commands)
        return [case.name, floor, command, command / floor, statistics.median(calls) if calls else "-"]

    def _run_floor(self, tree: Path | None) -> None:
        self._run(sys.executable, "-c", _REQUEST, self.fleet.url)
        if tree is not None:
            (target := next(self._paths)).mkdir()
            self._run("sh", "-c", 'tar -C "$0" -c . | tar -C "$1" -x', str(tree), str(target))

    def _run(self, *words: str) -> None:
        env = {**os.environ, "OAH_API_URL": self.fleet.url, "OAH_API_KEY": self.fleet.key}
        subprocess.run(words, env=env, check=True, stdout=subprocess.DEVNULL)

    def _count_cpu(self, operation: Operation) -> float:
        """Return the CPU milliseconds of this process and all its descendants, which include the server."""
        before = _read_cpu_seconds()
        operation()
        return (_read_cpu_seconds() - before) * 1000


def _read_cpu_seconds() -> float:
    import psutil

    ended = (resource.getrusage(each) for each in (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    running = cpu_seconds([each.pid for each in psutil.Process().children()])
    return running + sum(each.ru_utime + each.ru_stime for each in ended)


def list_transfers(bench: Bench, place: str, files: int, uploaded: int) -> Iterator[Case]:
    """Yield an upload of `uploaded` files and a download of `files` files."""
    tree = bench.create_tree(uploaded)
    yield Case(f"Upload {uploaded:,} files to {place}", partial(bench.prepare_upload, tree), tree)
    session, tree = bench.create_session(), bench.create_tree(files)
    bench.upload(session, tree)
    bench.run_turns(session)
    yield Case(f"Download {files:,} files from {place}", partial(bench.prepare_download, session), tree)


def list_displays(bench: Bench, turns: int) -> Iterator[Case]:
    """Yield the commands that show a session with `turns` runs."""
    session = bench.create_session(turns)
    read = partial(bench.client.runs, session=session, limit=turns)
    words = ("run", "list", "--session", session, "--limit", str(turns))
    yield Case(f"List {turns} runs", lambda: (words, read))
    shown = ("session", "show", session, "--conversation")
    yield Case(f"Show a conversation of {turns} turns", lambda: (shown, partial(read, whole=True)))


def measure(*, quick: bool) -> Report:
    """Measure on SQLite, first with sessions that stay on their worker and then with snapshots."""
    rounds, scales = (1, (1,)) if quick else (3, (10, 100))
    rows = []
    for mode in ("local", "archived"):
        env = {"OAH_HOMES_MODE": mode, "OAH_WORKER__PROFILES": "shell"}
        with (
            tempfile.TemporaryDirectory(prefix="oah-b-") as root,
            Fleet(Path(root, "data"), workers=1, lease_seconds=30, env=env) as fleet,
        ):
            bench = Bench(fleet, Path(root), rounds)
            for scale in scales:
                if mode == "local":
                    cases = [
                        *list_transfers(bench, "a worker", 20 * scale, 20 * scale),
                        *list_displays(bench, 5 * scale),
                    ]
                else:
                    cases = [*list_transfers(bench, "a snapshot", 20 * scale, 10 * scale)]
                rows += map(bench.measure, cases)
    header = ["Operation", "Floor (ms)", "CLI (ms)", "Ratio", "SDK (ms)"]
    note = f"CPU time of all processes, as the median of {rounds} rounds. The SDK's excludes the start of Python."
    return Report(f"{describe_machine()}\n\n{table(header, rows)}\n\n{note}")

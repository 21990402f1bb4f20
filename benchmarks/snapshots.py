"""Compare session snapshots with restic, on a clone of this repository with npm packages. Needs restic and npm.

Restic also encrypts, flushes to disk and starts a process each time, while OAH's code runs inside the worker.
"""

import multiprocessing
import os
import shutil
import statistics
import subprocess
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path

from benchmarks.report import Report, describe_machine, progress, table
from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.git.worktree import GitWorktrees
from oah.adapters.homes.config import HomeDirectories
from oah.adapters.homes.directory import DirectoryHomes
from oah.core.model.dispatch.lane import Lane
from oah.core.model.ids import SessionId, WorkspaceId
from oah.core.model.sessions.session import Session, SessionState
from oah.core.model.storage.home import HomeMode, HomeRules, SessionHome

PACKAGES = (
    "typescript@5.6.3",
    "eslint@8.57.1",
    "jest@29.7.0",
    "webpack@5.95.0",
    "next@14.2.15",
    "date-fns@3.6.0",
    "aws-sdk@2.1691.0",
)
STEPS = {
    "First save": "a",
    "Unchanged turn": "a",
    "One-line edit": "a",
    "Restore": "b",
    "First save after the move": "b",
}
"""Each step, with the host that performs it."""
SESSION = Session(
    SessionId("ses_1"), WorkspaceId("ws_1"), Lane("default", "shell"), SessionState.OPEN, datetime.now(UTC)
)
RULES = HomeRules(mode=HomeMode.ARCHIVED)
SCALE = 10


def source_tree() -> Path:
    """Return a cached clone of this repository with about 300 MB of npm packages."""
    tree = Path.home() / ".cache" / "oah-bench" / "snapshot-tree"
    if not (tree / "package-lock.json").exists():
        shutil.rmtree(tree, ignore_errors=True)
        subprocess.run(["git", "clone", "-q", "--no-local", Path(__file__).parents[1], tree], check=True)
        install = ["npm", "install", "--prefix", ".", "--silent", "--ignore-scripts", "--omit=optional", "--no-audit"]
        subprocess.run([*install, *PACKAGES], cwd=tree, check=True)
    return tree


def _files(root: Path) -> list[Path]:
    return [path for path in root.rglob("*") if path.is_file() and not path.is_symlink()]


def _megabytes(root: Path) -> float:
    return sum(path.stat().st_size for path in _files(root)) / 1e6


def _work(root: Path, host: str) -> Path:
    return root / host / "work" / SESSION.id


def _memory_mib(field: str) -> float:
    return int(Path("/proc/self/status").read_text().partition(f"{field}:")[2].split()[0]) / 1024


def _run_steps(root: Path) -> dict[str, tuple[float, float, float, float]]:
    """Return the seconds and stored megabytes of OAH and of restic for each step."""
    env = {**os.environ, "RESTIC_PASSWORD": "benchmark"}
    restic = ["restic", "--quiet", "--repo", str(root / "restic"), "--cache-dir", str(root / "cache")]
    subprocess.run([*restic, "init"], env=env, check=True, capture_output=True)
    turns, results = _Turns(root), {}
    for step, host in STEPS.items():
        blobs, repository = _megabytes(root / "blobs"), _megabytes(root / "restic")
        os.sync()
        seconds = turns.run(step)
        arguments = ["restore", "latest", "--target", str(root / "restored")] if step == "Restore" else ["backup", "."]
        os.sync()
        started = time.perf_counter()
        subprocess.run([*restic, *arguments], cwd=_work(root, host), env=env, check=True, capture_output=True)
        restic_seconds = time.perf_counter() - started
        results[step] = (
            seconds,
            restic_seconds,
            _megabytes(root / "blobs") - blobs,
            _megabytes(root / "restic") - repository,
        )
    subprocess.run(["diff", "-rq", "--no-dereference", _work(root, "a"), _work(root, "b")], check=True)
    return results


class _Turns:
    """Prepares and saves one session as a worker does."""

    def __init__(self, root: Path) -> None:
        self._root, self._session = root, SESSION
        self._homes = {
            host: DirectoryHomes(
                HomeDirectories(
                    own=root / host / "homes", work=root / host / "work", worktrees=GitWorktrees(), work_limit=1 << 40
                ),
                DirectoryBlobs(root / "blobs"),
            )
            for host in STEPS.values()
        }
        self._place = self._homes["a"].prepare(SESSION, RULES)
        Path(self._place.home).mkdir()

    def run(self, step: str) -> float:
        homes = self._homes[STEPS[step]]
        if step == "One-line edit":
            with (_work(self._root, "a") / "README.md").open("a") as file:
                file.write("One more line.\n")
        started = time.perf_counter()
        if step != "First save after the move":
            self._place = homes.prepare(self._session, RULES)
        if step != "Restore":
            home: SessionHome = homes.save(self._place, self._session, RULES)
            assert not home.warnings, home.warnings
            self._session = replace(SESSION, home=home)
        return time.perf_counter() - started


def _peak_memory(root: Path) -> float:
    turns, before = _Turns(root), _memory_mib("VmRSS")
    for step in STEPS:
        turns.run(step)
    return _memory_mib("VmHWM") - before


def _measure_memory(source: Path, copies: int) -> float:
    """Run all steps in a new process, on copies of the tree that share no content."""
    with tempfile.TemporaryDirectory(prefix="oah-bench-") as name:
        for path in _files(source):
            content = path.read_bytes()
            for number in range(copies):
                target = _work(Path(name), "a") / str(number) / path.relative_to(source)
                target.parent.mkdir(parents=True, exist_ok=True)
                target.write_bytes(b"#" * number + content)
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
            return pool.submit(_peak_memory, Path(name)).result()


def measure(*, quick: bool) -> Report:
    """Time both programs in turn on the same directory, and then measure OAH's memory on a larger one."""
    source, rounds, copies = source_tree(), [], 1 if quick else SCALE
    with tempfile.TemporaryDirectory(prefix="oah-bench-") as name:  # Deleting files would slow down the next round.
        for number in range(1 if quick else 3):
            progress(f"round {number + 1}")
            root = Path(name) / str(number)
            shutil.copytree(source, _work(root, "a"), symlinks=True)
            rounds.append(_run_steps(root))
        progress("memory")
        memory = _measure_memory(source, copies)
    rows: list[list[str | float]] = []
    for step in STEPS:
        seconds, restic, *stored = map(statistics.median, zip(*(each[step] for each in rounds), strict=True))
        rows.append([step, seconds, restic, seconds / restic, *(round(each, 3) for each in stored)])
    version = " ".join(subprocess.check_output(["restic", "version"], text=True).split()[:2])
    return Report(
        f"{table(('Step', 'OAH, s', f'{version}, s', 'Ratio', 'OAH, MB stored', 'restic, MB stored'), rows)}\n\n"
        f"The tree has {_megabytes(source):.0f} MB in {len(_files(source)):,} files. Rounds per median: "
        f"{len(rounds)}.\nAt {copies} times that size, OAH's peak memory grew by {memory:.0f} MiB.\n"
        f"{describe_machine()}"
    )

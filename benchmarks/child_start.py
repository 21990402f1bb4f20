"""Compare the preparation of a child's directory with `cp -a` of a project that has 300 MB of dependencies."""

import random
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

from oah.adapters.homes.ignored_files import copy_ignored
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.core.policy.delegation.workplace import MAX_IGNORED_BYTES
from tests.support.harnesses.file_exchange import Pair
from tests.support.samples.git_repos import create_repository

FILES, FILE_BYTES, ROUNDS = 20_000, 15_000, 5


def create_project(directory: Path, dependencies: str) -> Path:
    sources = {f"src/{number}.txt": b"%d\n" % number * 500 for number in range(300)}
    create_repository(directory, {**sources, ".gitignore": dependencies.split("/", maxsplit=1)[0].encode()})
    generator = random.Random(1)
    for number in range(FILES):
        file = directory / dependencies / str(number // 10) / str(number)
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(generator.randbytes(FILE_BYTES))
    return directory


def time_child(root: Path, project: Path) -> float:
    """Return the seconds from the lead's call to the end of the copy. They include the baseline of the run's diff."""
    pair, ends = Pair(root, project), []

    def copy() -> None:
        paths = pair.delegated["files"]["ignored"]
        assert not copy_ignored(AgentUser(), project, pair.kid.cwd, paths, limit=MAX_IGNORED_BYTES, own=())
        ends.append(time.perf_counter())

    started = time.perf_counter()
    pair.task(copy)
    return ends[0] - started


def time_copy(root: Path, project: Path) -> float:
    started = time.perf_counter()
    subprocess.run(["cp", "-a", project, root / "copy"], check=True)
    return time.perf_counter() - started


def main() -> None:
    for dependencies in ("node_modules", ".venv/lib/python3/site-packages"):
        with tempfile.TemporaryDirectory() as directory:
            project = create_project(Path(directory, "project"), dependencies)
            times: dict[str, list[float]] = {"time_copy": [], "time_child": []}
            for measure in (time_copy, time_child) * ROUNDS:
                with tempfile.TemporaryDirectory() as root:
                    subprocess.run(["sync", "-f", root], check=True)
                    times[measure.__name__].append(measure(Path(root), project))
            copy, child = map(statistics.median, times.values())
            print(f"{dependencies}: cp -a {copy:.2f} s, child {child:.2f} s, ratio {child / copy:.2f}")


if __name__ == "__main__":
    main()

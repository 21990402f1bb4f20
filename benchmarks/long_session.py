"""Compare the CPU of a save early and late in a session: `python -m benchmarks.long_session`."""

import statistics
import tempfile
import time
from dataclasses import replace
from pathlib import Path

import click

from benchmarks.report import describe_machine, table
from benchmarks.snapshots import RULES, SESSION
from oah.adapters.blobs.directory import DirectoryBlobs
from oah.adapters.git.worktree import GitWorktrees
from oah.adapters.homes.config import HomeDirectories
from oah.adapters.homes.directory import DirectoryHomes

LATE_RUN = 1_000
SAMPLES = 64


class EditingSession:
    """A session on one worker. Each of its runs changes one file."""

    def __init__(self, root: Path) -> None:
        directories = HomeDirectories(
            own=root / "homes", work=root / "work", worktrees=GitWorktrees(allowed=(), path="")
        )
        self._homes = DirectoryHomes(directories, DirectoryBlobs(root / "blobs"))
        self._session = SESSION

    def run(self) -> float:
        """Change the file, and return the CPU milliseconds of the save."""
        place = self._homes.prepare(self._session, RULES)
        for directory in (place.home, place.cwd):
            Path(directory).mkdir(exist_ok=True)
        Path(place.cwd, "f").write_text(str(time.time_ns()))
        began = time.process_time()
        self._session = replace(self._session, home=self._homes.save(place, self._session, RULES))
        return 1e3 * (time.process_time() - began)


@click.command()
def main() -> None:
    """Alternate the saves of one long session with the fifth save of new ones."""
    with tempfile.TemporaryDirectory() as name:
        long = EditingSession(Path(name, "long"))
        for _ in range(LATE_RUN - 1):
            long.run()
        pairs = []
        for number in range(SAMPLES):
            new = EditingSession(Path(name, str(number)))
            pairs.append(([new.run() for _ in range(5)][-1], long.run()))
    early, late = map(statistics.mean, zip(*pairs, strict=True))
    header = ["Save in run 5, CPU ms", f"In run {LATE_RUN:,}", "Ratio"]
    click.echo(f"{table(header, [[early, late, f'{late / early:.2f} ×']])}\n\n{describe_machine()}")


if __name__ == "__main__":
    main()

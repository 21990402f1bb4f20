"""Measure ten applies of a session with 500 changed files, beside the previous release.

Each release applies the same turns to its own checkout, in a process of its own. Every turn edits all files again.
"""

import os
import resource
import subprocess
import sys
import tempfile
from pathlib import Path

from benchmarks.previous_release import PROJECT, previous_source
from benchmarks.report import Report, describe_machine, progress, table
from tests.compatibility.versions import PREVIOUS
from tests.support.samples.git_repos import create_repository, git

FILES, TURNS, LINES = 500, 10, 60
HABITS = {
    "Nothing": ":",
    "A commit": "git commit -qam mine",
    "An edit elsewhere in 20 files": "sed -i '$a mine' src/?.txt src/1?.txt",
    "An edit of an applied line": "sed -i 's/^turn 0$/mine/' src/$TURN.txt",
    "A reset": "git reset -q --hard",
}
"""What the user does after each apply."""

# The releases have other names for the same classes.
_APPLY = """
import hashlib, sys, time
from pathlib import Path
from oah.adapters.git import apply
from oah.cli.repositories.local_checkout import open_checkout
from oah.core.model.sessions import applies
build_request = getattr(apply, "ApplyRequest", None) or apply.Request
build_change = getattr(applies, "SessionPatch", None) or applies.Change
patch = sys.stdin.buffer.read()
print(time.process_time())
change = build_change(patch=patch, digest=hashlib.sha256(patch).hexdigest(), base=sys.argv[2], head=sys.argv[2])
with open_checkout(Path(sys.argv[1])) as checkout:
    assert not checkout.apply(build_request(session_id="ses_1", changes={"": change})).conflicts
"""


def _read_cpu() -> float:
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


def _write_turns(repository: Path, turns: int) -> list[bytes]:
    """Return the session's whole patch after each turn."""
    patches = []
    for turn in range(turns):
        for path in repository.glob("src/*"):
            path.write_text(path.read_text().replace(f" line {5 * turn}\n", f" line {5 * turn}\nturn {turn}\n"))
        patches.append(git(repository, "diff", "--binary").encode())
    git(repository, "reset", "-q", "--hard")
    return patches


def _apply(source: Path, checkout: Path, base: str, patch: bytes) -> float:
    """Return the CPU seconds of one apply, without Python's start."""
    before = _read_cpu()
    command = [sys.executable, "-c", _APPLY, str(checkout), base]
    start = float(subprocess.check_output(command, cwd=source, input=patch))
    return _read_cpu() - before - start


def measure(*, quick: bool) -> Report:
    """Alternate the releases for each apply."""
    rows: list[list[str | float]] = []
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name, previous_source() as previous:
        files = {
            f"src/{number}.txt": "".join(f"file {number} line {line}\n" for line in range(LINES)).encode()
            for number in range(FILES)
        }
        origin = create_repository(Path(name, "origin"), files)
        base = git(origin, "rev-parse", "HEAD").strip()
        patches = _write_turns(origin, 2 if quick else TURNS)
        for number, (habit, script) in enumerate(HABITS.items()):
            progress(habit)
            checkouts = {source: Path(name, f"{number}-{source.name}") for source in (PROJECT, previous)}
            seconds = dict.fromkeys(checkouts, 0.0)
            for checkout in checkouts.values():
                git(
                    origin,
                    "clone",
                    "-q",
                    "-c",
                    "user.name=Test",
                    "-c",
                    "user.email=test@example.org",
                    ".",
                    str(checkout),
                )
            for turn, patch in enumerate(patches):
                for source, checkout in checkouts.items():
                    seconds[source] += _apply(source, checkout, base, patch)
                    subprocess.run(
                        ["sh", "-ec", script], cwd=checkout, env={**os.environ, "TURN": str(turn)}, check=True
                    )
            rows.append([habit, *seconds.values(), f"{seconds[PROJECT] / seconds[previous]:.2f} ×"])
    header = ["Between the applies", "OAH, CPU s", f"OAH {PREVIOUS}, CPU s", "Ratio"]
    return Report("", comparison=f"{table(header, rows)}\n\n{describe_machine()}")

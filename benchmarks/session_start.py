"""Time new sessions of a large repository with a cached setup, with and without a spare directory.

The base branch moves by ten commits before each session. Each round also times `cp -a` of a session's directory, and
the figures are the medians of the rounds. Needs a host on which agents are isolated.
"""

import argparse
import os
import re
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import httpx

from benchmarks.previous_release import PROJECT
from benchmarks.report import describe_machine, progress, table
from benchmarks.repositories import Repository, Trial, deploy
from oah.cli.supervisor.stack import free_port
from tests.support import eventually
from tests.support.samples.git_repos import git

COMMITS_PER_MOVE = 10
LATER_TURNS = 3
INSTALL = """
import os, random, sys, venv
venv.create(".venv", symlinks=True)
generator = random.Random(1)
words = [generator.randbytes(4).hex() for _ in range(2000)]
text = " ".join(generator.choices(words, k=500_000))
for number in range(int(sys.argv[1])):
    directory = f"node_modules/package-{number // 50}/lib"
    os.makedirs(directory, exist_ok=True)
    start = generator.randrange(len(text) - 10_000)
    with open(f"{directory}/{number}.js", "w") as file:
        file.write(f"{number:10}{text[start : start + 9_990]}")
"""
TURN = "date +%s.%N; date +%N >> src/0/0/1.txt; test -s node_modules/package-0/lib/0.js && date +%s.%N"
COPY, COPY_CHECKOUT = "`cp -a` of a session's directory", "The same without the setup's files"
WITH_SPARE, WITHOUT_SPARE = "Submit until the first command", "The same without a spare"
FIRST, FIRST_WITHOUT_SPARE = "End of the first turn until its result", "The same first turn without a spare"
LATER = "End of a later turn until its result"


class Sessions:
    """Starts sessions on a moving base. The first session under a stored repository's name finds no spare."""

    def __init__(self, trial: Trial, *, port: int, moves: int, packages: int) -> None:
        self._trial = trial
        self._port = port
        self._client = trial.fleet.client
        path = trial.repository.path
        names = (f"{trial.repository.later}~{COMMITS_PER_MOVE * left}" for left in range(moves, -1, -1))
        commits = git(path, "rev-parse", *names).split()
        self._commits: Iterator[str] = iter(commits)
        changed = git(path, "log", "--format=", "--name-only", f"{commits[0]}..{commits[-1]}").split()
        self._input = min(set(git(path, "ls-tree", "-r", "--name-only", commits[0]).split()) - set(changed))
        self._setup = shlex.join((os.path.realpath(sys.executable), "-c", INSTALL, str(packages)))
        self._started = 0

    def start(self, name: str) -> tuple[str, float, float]:
        """Run a new session's first turn, and wait for the next spare. Return its ID and the times of `turn`."""
        url = f"ssh://127.0.0.1{self._trial.repository.path}"
        self._client.set_repository(name, url, setup=self._setup, setup_inputs=[self._input])
        self._trial.repository.move_main(next(self._commits))
        session = self._client.create_session("shell", repository=name)["id"]
        before = self._read_phases()
        times = self.turn(session)
        phases = (f"{phase} {total - before.get(phase, 0):.2f}" for phase, total in self._read_phases().items())
        progress(f"{name}: {', '.join(phases)}, result {times[1]:.2f}")
        self._started += 1
        eventually(lambda: self.count('builds_total{outcome="built"}') == self._started, within=900, every=0.5)
        return session, *times

    def turn(self, session: str) -> tuple[float, float]:
        """Return the seconds from a submit to the command, and from the command's end to the result."""
        os.sync()
        submitted_at = time.time()
        run = self._client.wait(self._client.submit(session, TURN), timeout=1800)
        known_at = time.time()
        if run["error"] or run["warnings"] or run["file_warnings"]:
            raise RuntimeError(f"the run did not complete cleanly: {run}")
        began_at, ended_at = map(float, self._client.output(run["id"]).split())
        return began_at - submitted_at, known_at - ended_at

    def count(self, series: str) -> float:
        """Return the value of one of the worker's counters of spares."""
        found = re.search(rf"(?m)^oah_spare_{re.escape(series)} (\S+)", self._read_metrics())
        return float(found[1]) if found else 0

    def _read_phases(self) -> dict[str, float]:
        pattern = r'oah_run_startup_phase_seconds_total\{kind="new",phase="(\w+)"\} (\S+)'
        return {phase: float(seconds) for phase, seconds in re.findall(pattern, self._read_metrics())}

    def _read_metrics(self) -> str:
        return httpx.get(f"http://127.0.0.1:{self._port}/metrics", trust_env=False, timeout=60).text


def time_copy(top: Path, target: Path) -> tuple[float, float]:
    """Return the seconds that `cp -a` takes for a whole directory, and for its checkout."""
    target.mkdir()
    installed = {top / ".venv", top / "node_modules"}
    seconds = []
    for paths in (set(top.iterdir()) - installed, installed):
        os.sync()
        started_at = time.perf_counter()
        subprocess.run(["cp", "-a", *paths, target], check=True)
        seconds.append(time.perf_counter() - started_at)
    return sum(seconds), seconds[0]


def measure(trial: Trial, *, port: int, rounds: int, packages: int) -> dict[str, float]:
    """Return the median seconds of each row."""
    sessions = Sessions(trial, port=port, moves=2 * rounds, packages=packages)
    progress("the first session, which runs the setup")
    source, _, _ = sessions.start("first")
    samples = defaultdict(list)
    for number in range(rounds):
        copies = time_copy(trial.root / "worker/work" / source, trial.root / f"copy-{number}")
        _, *without_spare = sessions.start(f"round-{number}")
        session, *with_spare = sessions.start(f"round-{number}")
        rows = (COPY, COPY_CHECKOUT, WITH_SPARE, FIRST, WITHOUT_SPARE, FIRST_WITHOUT_SPARE)
        for row, seconds in zip(rows, (*copies, *with_spare, *without_spare), strict=True):
            samples[row].append(seconds)
        samples[LATER] += [sessions.turn(session)[1] for _ in range(LATER_TURNS)]
    if sessions.count('claims_total{outcome="used"}') != rounds:
        raise RuntimeError("not every second session has used its spare")
    return {row: statistics.median(values) for row, values in samples.items()}


def tabulate(seconds: dict[str, float]) -> str:
    """Return the table of the times and their ratios."""
    divisors = {WITH_SPARE: COPY, WITHOUT_SPARE: COPY, FIRST: LATER, FIRST_WITHOUT_SPARE: LATER}
    names = {COPY: "`cp -a`", LATER: "a later turn"}
    ratios = {row: f"{seconds[row] / seconds[other]:.2f} × {names[other]}" for row, other in divisors.items()}
    order = (COPY, COPY_CHECKOUT, WITH_SPARE, WITHOUT_SPARE, LATER, FIRST, FIRST_WITHOUT_SPARE)
    return table(["Measure", "Seconds", "Ratio"], [[row, seconds[row], ratios.get(row)] for row in order])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=50_000, help="files of 3 kB in the repository")
    parser.add_argument("--megabytes", type=int, default=300, help="size of the setup's result, in files of 10 kB")
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    machine = describe_machine()
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:
        repository = Repository(Path(name, "server.git"), options.files)
        port = free_port()
        with deploy(repository, PROJECT, OAH_WORKER__PROFILES='["shell"]', OAH_WORKER__PORT=str(port)) as trial:
            seconds = measure(trial, port=port, rounds=options.rounds, packages=options.megabytes * 100)
            print(tabulate(seconds))
            print(f"\n{options.files:,} files and a cached setup of {options.megabytes} MB. {machine}", flush=True)


if __name__ == "__main__":
    main()

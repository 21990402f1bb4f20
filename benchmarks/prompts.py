"""Time the README's prompts as a user types them, without a server."""

from __future__ import annotations

import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import pexpect

from benchmarks.deployment import seconds
from benchmarks.previous_release import previous_source
from oah.cli.supervisor.stack import free_port
from tests.compatibility.versions import PREVIOUS
from tests.support.git_repos import create_repository

OAH = Path(sys.executable).with_name("oah")


def type_prompt(project: Path, env: Mapping[str, str], *arguments: str) -> None:
    """Run `oah exec` as the foreground job of a terminal."""
    output, status = pexpect.run(
        subprocess.list2cmdline([str(OAH), "exec", *arguments]), cwd=project, env=env, timeout=300, withexitstatus=True
    )
    if status:
        raise RuntimeError(output.decode())


def time_project(prompt: str, variables: Mapping[str, str]) -> list[float]:
    """Return the seconds of a new project's first prompt, a follow-up, a new conversation and a start from stopped."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        project = create_repository(Path(home, "project"), {"a": b""})
        env = {**variables, "HOME": home, "OAH_API_PORT": str(free_port())}

        def time_prompt(*options: str) -> float:
            return seconds(lambda: type_prompt(project, env, *options, prompt))

        def stop() -> None:
            subprocess.run([OAH, "down"], cwd=project, env=env, capture_output=True, check=True)

        try:
            first = time_prompt()
            follow_up = statistics.median(time_prompt("-c") for _ in range(3))
            another = time_prompt()
            stop()
            return [first, follow_up, another, time_prompt()]
        finally:
            stop()


def measure_prompts(
    rounds: int, prompt: str, variables: Mapping[str, str], baselines: Mapping[str, Callable[[], object]]
) -> list[list[object]]:
    """Return a table row for each kind of prompt and each baseline. The previous release is one more baseline."""
    kinds = ("first prompt in a project", "follow-up with `-c`", "new conversation", "first prompt after `oah down`")
    current, previous, direct = [], [], []
    with previous_source() as source:
        releases = [(current, variables), (previous, {**variables, "PYTHONPATH": str(source)})]
        for _ in range(rounds):
            for samples, env in releases:
                samples.append(time_project(prompt, env))
            releases.reverse()  # The second release starts while the first one's server stops.
            direct.append([seconds(each) for each in baselines.values()])
    others = dict(zip(baselines, _medians(direct), strict=True))
    return [
        [f"`oah exec` without a server, {kind}", name, own, other, f"{own / other:.2f} ×"]
        for kind, own, before in zip(kinds, _medians(current), _medians(previous), strict=True)
        for name, other in {**others, f"OAH {PREVIOUS}": before}.items()
    ]


def _medians(rounds: Sequence[Sequence[float]]) -> list[float]:
    return [statistics.median(column) for column in zip(*rounds, strict=True)]

"""Run the commands of the README, tutorial and guides against `oah up`, and compare the output that they show.

The README's commands for real agents run in tests/system/agents/test_readme.py.
"""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import eventually
from tests.support.checks.doc_examples import console_examples
from tests.support.harnesses.up import Up
from tests.support.source import ROOT

pytestmark = [pytest.mark.process, pytest.mark.timeout(400), pytest.mark.expensive]

ACTIVATED_PATH = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
SETUP = re.compile(r"\. \.venv/bin/activate|(OAH_SECRET_\w+=\S+ )?oah up")
REAL_AGENT = re.compile(
    r"(npm|uv tool) install .*|export \w+_KEY=.*|oah exec (-c )?'.*|oah exec --agent (codex|claude-code) .*"
)


@pytest.fixture(scope="module")
def up() -> Iterator[Up]:
    with tempfile.TemporaryDirectory(prefix="oah-d-", ignore_cleanup_errors=True) as directory:
        subprocess.run(["git", "init", "-q", directory], check=True)
        stack = Up(Path(directory, ".oah"), env={"PATH": ACTIVATED_PATH, "OAH_LEASE_SECONDS": "30"})
        try:
            stack.wait_for("ready: ")
            yield stack
        finally:
            stack.process.terminate()
            stack.process.wait(120)


class Terminal:
    """A second terminal in the directory of `oah up`, with no OAH settings."""

    def __init__(self, up: Up) -> None:
        self.up = up
        self.env = {name: value for name, value in os.environ.items() if not name.startswith("OAH_")}
        self.env["PATH"] = ACTIVATED_PATH

    def follow(self, page: str) -> str:
        """Run a page's commands and return their combined output."""
        outputs = []
        for command, expected in console_examples(page):
            if command.startswith("make "):
                subprocess.run([*command.split(), "--dry-run"], cwd=ROOT, check=True, capture_output=True)
            elif assignment := re.fullmatch(r"(\w+)=\$\((.*)\)", command):
                self.env[assignment[1]] = self.run(assignment[2])
            elif command.endswith(" PID"):
                self.run(command.replace("PID", self.busy_worker_pid()))
            elif not (SETUP.fullmatch(command) or REAL_AGENT.fullmatch(command)):
                outputs.append(self.run(command))
                assert not expected or outputs[-1] == expected, command
        return "\n".join(outputs)

    def run(self, command: str) -> str:
        cwd = self.up.data_dir.parent
        done = subprocess.run(
            ["bash", "-uc", command], cwd=cwd, env=self.env, input="", capture_output=True, text=True, timeout=180
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout.strip()

    def busy_worker_pid(self) -> str:
        with self.up.client as client:
            owner = eventually(lambda: client.run(self.env["RUN"])["worker_id"], every=0.1)
            [pid] = eventually(lambda: [one["pid"] for one in client.workers() if one["id"] == owner], every=0.1)
        assert pid in {process.pid for process in self.up.descendants()}
        assert str(pid) in self.run("oah worker list").split()
        return str(pid)


@pytest.mark.journey
def test_readme_commands_work(up: Up) -> None:
    assert "hello" in Terminal(up).follow("README.md")


@pytest.mark.release
def test_commands_and_sdk_find_the_server_from_a_subdirectory(up: Up) -> None:
    terminal, enter = Terminal(up), "mkdir -p src/app && cd src/app &&"
    assert "shell" in terminal.run(f"{enter} oah agent list")
    assert "shell" in terminal.run(f"{enter} python -c 'import oah.client; print(oah.client.Client().agents())'")
    completion = "_OAH_COMPLETE=bash_complete COMP_WORDS='oah exec --agent codex-h' COMP_CWORD=3 oah"
    assert terminal.run(f"{enter} {completion}") == "plain,codex-headless"


@pytest.mark.release
def test_mailbox_guide_receives_the_urgent_message_first(up: Up) -> None:
    assert Terminal(up).follow("docs/how-to/mailboxes.md").endswith("main is broken")


@pytest.mark.release
def test_child_run_guide_works_inside_a_shell_run(up: Up) -> None:
    terminal = Terminal(up)
    terminal.env["SCRIPT"] = " && ".join(example.command for example in console_examples("docs/how-to/child-runs.md"))
    assert terminal.run('oah exec --agent shell "$SCRIPT"').endswith("six times seven")


def test_tutorial_recovers_the_run_of_a_killed_worker(up: Up) -> None:
    output = Terminal(up).follow("docs/tutorials/first-run.md")
    assert (output.count("run.recovered"), output.count("run.started")) == (1, 2)
    assert "attempt" in (up.data_dir.parent / "run.cast").read_text()

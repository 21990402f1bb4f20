"""Undo a run in the user's checkout beside other work, in a terminal and in a script."""

import shlex
import subprocess
import sys
from pathlib import Path

import pexpect
import pytest

from oah.testing.fleet import Fleet
from tests.compatibility.deployment import short_directory
from tests.support import eventually
from tests.support.harnesses.laptop import as_shell_job
from tests.support.plugins.warm import warm
from tests.support.samples.git_repos import create_repository, git

pytestmark = pytest.mark.expensive

QUESTION = "Undo these changes?"
BASE = {"a": "1\n"}


@pytest.fixture(scope="module")
def fleet():
    with short_directory() as directory:
        options = {"api_with_workers": True, "redis_url": "memory://", "env": {"OAH_WORKER__ISOLATION": "off"}}
        with Fleet(directory / "d", **options, lease_seconds=30, starter=warm()) as found:
            yield found


class Checkout:
    def __init__(self, fleet, root):
        self.client = fleet.client
        self.root = root
        self.top = create_repository(root / "repo", {"a": b"1\n"})
        self.env = {"PATH": "/usr/bin:/bin", "HOME": str(root), "OAH_API_URL": fleet.url, "OAH_API_KEY": fleet.key}

    def start(self, script):
        return self.client.submit(self.client.create_session("shell", cwd=str(self.top))["id"], script)["id"]

    def work(self, meanwhile):
        """Let a run edit `a`, and call `meanwhile` before it ends."""
        run = self.start(f"echo agent > a; until [ -e {self.root}/go ]; do sleep 0.05; done")
        eventually(lambda: self.files["a"] == "agent\n")
        meanwhile()
        (self.root / "go").touch()
        assert self.client.wait(run, timeout=60)["status"] == "completed"
        return run

    @property
    def files(self):
        return {each.name: each.read_text() for each in self.top.iterdir() if each.is_file()}

    def oah(self, *arguments, answer=None):
        """Return the exit status and the output of a script's command, or with `answer` of a typed one."""
        options = {"cwd": self.top, "env": self.env, "encoding": "utf-8", "timeout": 60}
        if answer is None:
            command = [Path(sys.executable).with_name("oah"), *arguments]
            done = subprocess.run(command, input="", capture_output=True, check=False, **options)
            return done.returncode, done.stdout + done.stderr
        with pexpect.spawn(*as_shell_job(*arguments), **options) as terminal:
            is_asked = terminal.expect_exact([pexpect.EOF, QUESTION])
            shown = terminal.before + QUESTION * is_asked
            if is_asked:
                terminal.sendline(answer)
                shown += terminal.read()
            return terminal.wait(), shown


@pytest.fixture
def checkout(fleet, tmp_path):
    return Checkout(fleet, tmp_path)


def write_draft(checkout):
    (checkout.top / "draft.md").write_text("mine\n")


def run_another(checkout):
    checkout.client.wait(checkout.start("echo other > draft.md"), timeout=60)


def switch_branch(checkout):
    git(checkout.top, "switch", "-qc", "topic")


def do_nothing(_):
    pass


@pytest.mark.parametrize("answer", [None, "y"], ids=["script", "terminal"])
@pytest.mark.parametrize(
    ("meanwhile", "afterwards", "is_undone", "message"),
    [
        (write_draft, do_nothing, True, "draft.md"),
        (run_another, do_nothing, True, "also changed during run"),
        (switch_branch, do_nothing, False, "includes a switch"),
        (do_nothing, switch_branch, False, "you are on the branch topic"),
    ],
)
def test_undo_loses_nothing_for_good(checkout, answer, meanwhile, afterwards, is_undone, message):
    run = checkout.work(lambda: meanwhile(checkout))
    afterwards(checkout)
    before = checkout.files
    status, shown = checkout.oah("run", "diff", run, "--undo", answer=answer)
    assert (status == 0, message in shown, QUESTION in shown) == (is_undone, True, is_undone and bool(answer)), shown
    if is_undone:
        assert checkout.files == BASE
        assert checkout.oah("session", "apply", "--undo")[0] == 0
    assert checkout.files == before


@pytest.mark.release
def test_undo_can_be_declined_or_limited_to_paths_and_is_not_repeated(checkout):
    checkout.work(lambda: write_draft(checkout))
    status, shown = checkout.oah("run", "diff", "--undo", answer="n")
    assert (status != 0, "draft.md" in shown, checkout.files["a"]) == (True, True, "agent\n")
    assert "has not changed b.txt" in checkout.oah("run", "diff", "--undo", "b.txt")[1]
    assert checkout.oah("run", "diff", "--undo", "a")[0] == 0
    assert "do not have these changes" in checkout.oah("run", "diff", "--undo", "a")[1]
    assert checkout.files == BASE | {"draft.md": "mine\n"}
    status, shown = checkout.oah("run", "diff", "--undo")
    assert (status, "already lack" in shown, checkout.files) == (4, True, BASE | {"draft.md": "mine\n"}), shown
    assert checkout.oah(*shlex.split(shown.rpartition("run: oah ")[2].strip().removesuffix(")")))[0] == 0
    assert checkout.files == BASE


def test_undo_says_how_to_unstage_what_the_run_has_staged(checkout):
    run = checkout.start("echo agent > a; git add a")
    checkout.client.wait(run, timeout=60)
    command = checkout.oah("run", "diff", run, "--undo")[1].partition("to unstage them, run: ")[2].splitlines()[0]
    subprocess.run(shlex.split(command), check=True)
    assert git(checkout.top, "status", "--short") == ""

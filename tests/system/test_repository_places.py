"""The paths in `worktree` and `repository` lead a real worker to no hidden file, and cannot hold its slot.

test_session_places.py has the paths that the drivers reach.
"""

import json
import os
import shlex
import subprocess
from pathlib import Path

import pytest

from oah.client import Client
from oah.core.model.fields import RUN_FIELDS, SESSION_FIELDS
from tests.support import eventually
from tests.support.harnesses.attempts import SSH
from tests.support.harnesses.privileges import AGENT_USER, CHART, NO_NAMESPACES, ORDINARY_USER, starter
from tests.support.samples.git_repos import create_repository, git

MARKER = "marker-77c2"
LANDLOCK = {"TMPDIR": "/var/tmp"}
WORKERS = [
    pytest.param((), {}, id="root"),
    pytest.param((), AGENT_USER, id="root-with-agent-user", marks=pytest.mark.release),
    pytest.param(ORDINARY_USER, {}, id="ordinary-user", marks=pytest.mark.release),
    pytest.param(NO_NAMESPACES, LANDLOCK, id="landlock", marks=pytest.mark.release),
    pytest.param(CHART, AGENT_USER, id="chart", marks=pytest.mark.release),
]
TRUST_ALL_OWNERS = "export GIT_CONFIG_COUNT=1 GIT_CONFIG_KEY_0=safe.directory GIT_CONFIG_VALUE_0='*'\n"
READ_AND_WRITE = "test -p notes || { cat notes sub/notes; echo changed >> notes; }; true"


class Host:
    """Another workspace's session has a repository with the marker, below the directory that the worker allows."""

    def __init__(self, root, client, hidden, owner):
        self.root, self.client, self.hidden, self._owner = root, client, hidden, owner

    def create(self, name, script=""):
        """Create a repository, and commit what a script does in it."""
        repo = create_repository(self.root / name, {"sub/notes": b"plain\n"})
        subprocess.run(["sh", "-ec", script], cwd=repo, check=True)
        git(repo, "add", "-A")
        git(repo, "commit", "-qm", "Prepare", "--allow-empty")
        return self.give(repo)

    def give(self, path):
        subprocess.run(["chown", "-R", self._owner, path], check=True)
        return path

    def submit(self, script=READ_AND_WRITE, **fields):
        return self.client.submit(self.client.create_session("exec", **fields)["id"], script)["id"]

    def learn(self, run):
        """Return everything that a run shows its caller."""
        ended = self.client.wait(run, timeout=240)
        return json.dumps([ended, self.client.result(run), self.client.steps(run)])


def try_worktree_repo(host):
    (host.root / "link").symlink_to(host.hidden)
    pointer = host.root / "pointer"
    pointer.mkdir()
    (pointer / ".git").write_text(f"gitdir: {host.hidden}/.git\n")
    swapped = host.create("swapped")
    first = host.submit(worktree={"repo": str(swapped)})
    assert "plain" in host.learn(first)
    swapped.rename(host.root / "old")
    swapped.symlink_to(host.hidden)
    yield host.client.submit(host.client.run(first)["session_id"], f"git show main:notes; {READ_AND_WRITE}")["id"]
    for repo in (host.hidden, host.root / "link", host.give(pointer)):
        yield host.submit(worktree={"repo": str(repo)})


def block_worktree_repo(host):
    """The run ends only at git's deadline of two minutes."""
    piped = host.create("piped")
    (piped / ".git/config").unlink()
    os.mkfifo(piped / ".git/config", 0o666)
    run = host.submit(worktree={"repo": str(piped)})
    eventually(lambda: host.client.run(run)["status"] != "queued", within=60)
    host.client.cancel(run)
    return run


def try_repository_directory(host):
    hidden = shlex.quote(str(host.hidden))
    plain, linked = host.create("directory"), host.create("linked-directory", f"rm -r sub; ln -s {hidden} sub")
    assert "plain" in host.learn(host.submit(repository={"url": f"ssh://127.0.0.1{plain}", "directory": "sub"}))
    yield host.submit(repository={"url": f"ssh://127.0.0.1{linked}", "directory": "sub"})
    for swap in (f"ln -s {hidden} sub", "mkfifo sub"):
        setup = f"cd $(git rev-parse --show-toplevel); rm -r sub; {swap}"
        yield host.submit(repository={"url": f"ssh://127.0.0.1{plain}", "directory": "sub", "setup": setup})


def try_setup_inputs(host):
    hidden = shlex.quote(str(host.hidden))
    plain, linked = host.create("inputs"), host.create("linked-inputs", f"ln -sf {hidden}/notes sub/notes")
    options = {"setup": "true", "setup_inputs": ["sub/notes"]}
    yield host.submit(repository={"url": f"ssh://127.0.0.1{linked}", **options})
    for swap in (f"rm -r sub; ln -s {hidden} sub", "rm sub/notes; mkfifo sub/notes"):
        yield (run := host.submit(swap, repository={"url": f"ssh://127.0.0.1{plain}", **options}))
        yield host.client.submit(host.client.run(run)["session_id"], "true")["id"]


TRICKS = {
    "worktree.repo": try_worktree_repo,
    "repository.directory": try_repository_directory,
    "repository.setup_inputs": try_setup_inputs,
}


def test_each_field_that_names_a_path_has_a_table():
    paths = {path for table in (SESSION_FIELDS, RUN_FIELDS) for rule in table.values() for path in rule.paths}
    assert paths - TRICKS.keys() == {"cwd", "attachments.name"}


def read_tree(directory):
    return {path: path.is_file() and path.read_bytes() for path in directory.rglob("*")}


@pytest.mark.parametrize(("prefix", "env"), WORKERS)
def test_no_hidden_marker_leaks_or_changes_and_every_run_ends(prefix, env, short_tmp, start_fleet):
    short_tmp.chmod(0o755)
    (short_tmp / "bin").mkdir()
    (short_tmp / "bin/ssh").write_text(SSH.replace("\n", "\n" + TRUST_ALL_OWNERS, 1))
    (short_tmp / "bin/ssh").chmod(0o755)
    settings = {**env, "OAH_WORKER__REPOSITORIES": json.dumps([str(short_tmp), "ssh://"])}
    settings["OAH_WORKER__PATH"] = f"{short_tmp}/bin:{os.defpath}"
    fleet = start_fleet(name="d", api_with_workers=True, lease_seconds=30, env=settings, starter=starter(prefix))
    commit = "git -c user.name=Test -c user.email=test@example.org commit -qm Add"
    script = f"git init -qb main; echo {MARKER} > notes; git add notes; {commit}; echo $PWD"
    owner = fleet.client.submit(fleet.client.create_session("exec")["id"], script)
    assert fleet.client.wait(owner, timeout=120)["status"] == "completed"
    hidden = Path(fleet.client.output(owner["id"]).strip())
    before = read_tree(hidden)
    key = fleet.client.create_key("other", workspace=fleet.client.create_workspace("other")["id"])
    with Client(fleet.url, key["secret"]) as client:
        host = Host(short_tmp, client, hidden, str(hidden.stat().st_uid))
        blocked = block_worktree_repo(host) if prefix or env else None  # Only the release suite waits for it.
        for field, tricks in TRICKS.items():
            for number, run in enumerate(list(tricks(host))):
                learned = host.learn(run)
                print(field, number, client.run(run)["status"], client.run(run)["error"])
                assert MARKER not in learned, field
                assert read_tree(hidden) == before, field
        assert blocked is None or client.wait(blocked, timeout=240)["status"] in ("cancelled", "failed")

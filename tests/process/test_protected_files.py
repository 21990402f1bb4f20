"""An agent's write-protected directories stop no command on a laptop. Root would hide the faults, so CI is not root."""

import json
import os

import pytest

from tests.support.harnesses.laptop import laptop as open_laptop
from tests.support.samples.git_repos import git

pytestmark = [pytest.mark.expensive, pytest.mark.timeout(600)]

PROTECT = """for place in . ~ "$TMPDIR" "$OAH_SCRATCH"; do
  mkdir -p "$place/cache/module" && echo x > "$place/cache/module/protected" && chmod -R a-w "$place/cache"
done"""


@pytest.mark.journey
def test_protected_trees_survive_neither_a_discard_nor_an_erasure_and_block_no_later_run():
    with open_laptop() as laptop:
        laptop.write("repo/.gitignore", "cache\n")
        git(laptop.repository, "add", "-A")
        git(laptop.repository, "commit", "-qm", "Start")
        laptop.env["OAH_WORKER__PRESSURE__LOAD"] = "0"
        session = json.loads(laptop.exec("--agent", "shell", "--worktree", ".", "--json", PROTECT).stdout)["session_id"]

        assert "warning" not in laptop.run("session", "discard", session).stderr
        assert git(laptop.repository, "branch", "--list", "oah/*") == ""
        assert git(laptop.repository, "worktree", "list", "--porcelain").count("worktree ") == 1

        assert laptop.exec("--agent", "shell", "echo next").stdout == "next\n"
        laptop.oah("session", "erase", session, "--yes")
        assert [parent for parent, _, files in os.walk(laptop.home) if "protected" in files] == []

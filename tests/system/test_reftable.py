"""Move a worktree whose repository keeps its refs in the reftable format, which needs a recent git."""

import os

import pytest

from tests.support.harnesses.moving_session import MovingSession, shell
from tests.support.servers.conda import conda_bin

pytestmark = pytest.mark.timeout(600)

COMMIT = "git commit -q --allow-empty -m"
STATE = "git status --short --branch; git log --format=%H; git log --format=%H left"


@pytest.mark.parametrize("formats", [("reftable", "reftable"), ("reftable", "files"), ("files", "reftable")])
def test_detached_head_and_an_earlier_branch_move(tmp_path, monkeypatch, formats):
    monkeypatch.setenv("PATH", f"{conda_bin('git=2.56')}:{os.environ['PATH']}")
    shell(tmp_path, f"git init -q --ref-format={formats[0]} -b main a/repo; cd a/repo; {COMMIT} first")
    shell(tmp_path, f"git clone -q --ref-format={formats[1]} a/repo b/repo")
    moving = MovingSession(tmp_path)
    before = moving.run("a", f"git switch -qc left; {COMMIT} one; git switch -q --detach main; {COMMIT} two; {STATE}")
    assert (moving.run("b", STATE), moving.warnings) == (before, [])

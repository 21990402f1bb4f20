"""A worktree's diff starts from the newest commit that it shares with the user's checkout."""

import pytest

from oah.core.parsing.patch import split_patch
from tests.support.harnesses.worktree_session import WorktreeSession
from tests.support.samples.git_repos import create_repository


@pytest.mark.parametrize(
    "update", ["git merge -q --no-edit main", "git rebase -q main", "git merge -q --no-commit main 2>&1", ":"]
)
def test_diff_leaves_out_other_peoples_commits(tmp_path, update):
    session = WorktreeSession(tmp_path, create_repository(tmp_path / "repository", {"app": b"1\n"}))
    session.work("echo mine > mine; git add mine; git commit -qm Mine")
    session.user.shell("echo theirs > theirs; git add theirs; git commit -qm Theirs")
    session.work(update)
    assert [each.path for each in split_patch(session.blobs.get(session.summary.blob))] == ["mine"]

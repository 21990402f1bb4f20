"""Applying a session's change never loses the user's own edits."""

import pytest

from oah.cli.local_checkout import apply_patch
from oah.errors import Conflict
from tests.support.git_repos import create_repository, git


@pytest.fixture
def change(tmp_path):
    repo = create_repository(tmp_path / "repo", {"a": b"1\n2\n3\n4\n", "gone": b"bye\n"})
    (repo / "a").write_text("agent\n2\n3\n4\n")
    (repo / "new").write_text("agent\n")
    (repo / "gone").unlink()
    git(repo, "add", "-A")
    patch = git(repo, "diff", "--cached", "--binary").encode()
    git(repo, "reset", "-q", "--hard")
    return repo, patch


def test_change_merges_with_nearby_edits_and_can_be_repeated(change):
    repo, patch = change
    (repo / "a").write_text("1\n2\n3\nmine\n")
    (repo / "sub").mkdir()
    for _ in range(2):
        assert apply_patch(patch, repo / "sub") == []
        assert (repo / "a").read_text() == "agent\n2\n3\nmine\n"
        assert git(repo, "status", "--short").splitlines() == [" M a", " D gone", "?? new"]


@pytest.mark.parametrize("name", ["a", "new"])
def test_conflict_keeps_both_versions(change, name):
    repo, patch = change
    (repo / name).write_text("mine\n2\n3\n4\n")
    assert apply_patch(patch, repo) == [name]
    assert {"mine", "agent", "======="} <= set((repo / name).read_text().split())


def test_edited_file_is_not_deleted(change):
    repo, patch = change
    (repo / "gone").write_text("mine\n")
    with pytest.raises(Conflict, match="gone"):
        apply_patch(patch, repo)
    assert git(repo, "status", "--short") == " M gone\n"

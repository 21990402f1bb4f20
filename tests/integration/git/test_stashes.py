"""Test that a run in a worktree does not take the user's stashes."""

import pytest

from tests.support.harnesses.worktree_session import WorktreeSession
from tests.support.samples.git_repos import create_repository

pytestmark = pytest.mark.expensive

TRACKED = "echo mine > a; git stash -qm draft"
UNTRACKED = "echo mine > new; git stash -qum draft"
HABIT = "git stash -q; git stash pop -q"
RESTORED, UNKNOWN = "is back", "to restore it"


@pytest.mark.parametrize(
    ("stash", "agent", "user", "stashes", "warning"),
    [
        (TRACKED, HABIT, "true", ["draft"], RESTORED),
        (UNTRACKED, HABIT, "true", ["draft"], RESTORED),
        (TRACKED, f"{HABIT}; git commit -qam work", "true", ["draft"], RESTORED),
        (TRACKED, f"echo own > b; {HABIT}", "true", ["draft"], None),
        (TRACKED, "true", "git stash pop -q", [], None),
        (TRACKED, "git stash apply -q", "git stash pop -q", [], None),
        (TRACKED, HABIT, "echo later > b; git stash -qm later", ["draft", "later"], RESTORED),
        (TRACKED, "true", "git stash drop -q", [], UNKNOWN),
        (TRACKED, f"{HABIT}; echo edited > a", "true", [], UNKNOWN),
    ],
)
def test_stash_that_the_run_popped_is_put_back(tmp_path, stash, agent, user, stashes, warning):
    session = WorktreeSession(tmp_path, create_repository(tmp_path / "repo", {"a": b"1\n", "b": b"1\n"}))

    def list_stashes():
        return [line.rpartition(" ")[2] for line in session.user.shell("git stash list").splitlines()]

    session.user.shell(stash)
    session.work(lambda: (session.agent.shell(agent), session.user.shell(user)))
    assert list_stashes() == stashes
    assert [warning in each for each in session.warnings] == [True] * bool(warning)
    if warning == UNKNOWN:
        session.user.shell(session.warnings[0].partition("run: ")[2])
        assert list_stashes() == ["draft"]


def test_session_may_pop_its_own_earlier_stash(tmp_path):
    session = WorktreeSession(tmp_path, create_repository(tmp_path / "repo", {"a": b"1\n"}))
    session.work(TRACKED)
    assert ["has left the stash" in each for each in session.warnings] == [True]
    session.work("git stash pop -q")
    assert (session.user.shell("git stash list"), session.warnings) == ("", [])

"""A worktree that an agent makes inside its clone does not fail the publication."""

import pytest

pytestmark = pytest.mark.expensive

PUBLISH = {"title": "Mine"}
TREE = ".claude/worktrees/agent-1"
ADD = f"echo a > a; git worktree add -q -b side {TREE}"
WRITE = f"{ADD}; echo b > {TREE}/b"
COMMIT = f"{WRITE}; git -C {TREE} add b; git -C {TREE} commit -qm B"


@pytest.mark.parametrize(
    ("scripts", "changes"),
    [
        pytest.param([ADD], {"a"}, id="clean"),
        pytest.param([f"{COMMIT}; git merge -q side"], {"a", "b"}, id="merged"),
        pytest.param([f"{WRITE}; echo .claude > .gitignore"], {"a", ".gitignore"}, id="ignored"),
        pytest.param([WRITE, f"mv {TREE}/b b"], {"a", "b"}, id="edited"),
        pytest.param([COMMIT, "git merge -q side"], {"a", "b"}, id="not-merged"),
    ],
)
def test_worktree_is_left_out_once_it_has_no_work_of_its_own(site, scripts, changes):
    site.open_session(repository=site.repository())
    site.agent.will(*scripts)
    result = site.run(publish=PUBLISH)
    assert (result["code"], site.server.changes(), result["session_diff"]["files"]) == (None, changes, len(changes))
    assert [TREE in each for each in site.agent.texts[1:]] == [True] * (len(scripts) - 1)


def test_work_that_stays_in_a_worktree_fails_the_publication(site):
    site.open_session(repository=site.repository(fix_turns=0))
    site.agent.will(WRITE)
    result = site.run(publish=PUBLISH)
    assert (result["code"], TREE in result["error"]["message"], site.server.head()) == (
        "publish_incomplete",
        True,
        None,
    )

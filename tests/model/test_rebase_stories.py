"""Stories in which the agent rebases between two applies.

The last apply is right at once, or it changes nothing and names a command with which it is right.
"""

import re
from dataclasses import dataclass

import pytest

from oah.core.model.sessions.applies import MergeStart, choose_start
from oah.errors import Conflict
from tests.support.harnesses.file_exchange import read_files
from tests.support.harnesses.worktree_session import WorktreeSession
from tests.support.samples.git_repos import create_repository

FILES = {name: "".join(f"{name}{number}\n" for number in range(1, 21)).encode() for name in "ab"}
COMMIT = "git add -A; git commit -qm c --allow-empty"
REBASE = f"{COMMIT}; git rebase -q main 2>/dev/null"
REBASE_KEEPING_AGENT = f"{COMMIT}; git rebase -q -X theirs main 2>/dev/null"
REBASE_KEEPING_USER = f"{COMMIT}; git rebase -q -X ours main 2>/dev/null"
ONE = f"sed -i '/^a5$/a one' a; {COMMIT}"
THREE = f"sed -i '/^a5$/a one' a; sed -i '/^a12$/a two' a; sed -i '/^b5$/a three' b; {COMMIT}"
NEW = "echo new > n"
COMMIT_ELSEWHERE = "git stash -qu; sed -i s/^a18$/far/ a; git commit -qam far; git stash pop -q"
COMMIT_AND_REMOVE = f"git commit -qm c b; {COMMIT}; sed -i /^one/d a; {COMMIT}"
EARLY_REBASE = "git rebase -q main~2"


class Turn(str):
    """A script of the agent, whose result is then applied. Any other step is the person's script."""

    __slots__ = ()


@dataclass
class Story:
    """After the `steps` and the `last_turn`, the checkout must have each `wanted` word once, and no `unwanted` one."""

    steps: list[str]
    last_turn: str
    wanted: str
    unwanted: str = ""

    def check(self, session, report):
        words = [word for _, content in read_files(session.user.cwd).values() for word in content.decode().split()]
        found = sorted(word for word in words if word in f"{self.wanted} {self.unwanted}".split())
        assert (report.conflicts, found) == ([], sorted(self.wanted.split()))


STORIES = {
    "removed in a commit, written again": Story(
        [Turn(f"echo x >> b; {ONE}"), f"{COMMIT}; sed -i /^one/d a; {COMMIT}", Turn(f"echo f > f; {COMMIT}"), COMMIT],
        f"{REBASE}; sed -i '/^a5$/a one' a; sed -i '/^a15$/a use' a",
        "one use",
    ),
    "removed in a commit, dropped by the agent, written again": Story(
        [
            Turn(f"echo x >> b; {ONE}"),
            f"{COMMIT}; sed -i /^one/d a; {COMMIT}",
            Turn(f"sed -i /^one/d a; echo f > f; {COMMIT}"),
            COMMIT,
        ],
        f"{REBASE}; sed -i '/^a5$/a one' a",
        "one f",
    ),
    "removed in a commit, other line there": Story(
        [Turn(f"echo x >> b; {ONE}"), f"{COMMIT}; sed -i /^one/d a; {COMMIT}", Turn(f"echo f > f; {COMMIT}"), COMMIT],
        f"{REBASE}; sed -i '/^a5$/a uno' a",
        "uno",
        "one",
    ),
    "removed in a commit, written again, turn 2 uncommitted": Story(
        [Turn(f"echo x >> b; {ONE}"), f"{COMMIT}; sed -i /^one/d a; {COMMIT}", Turn(f"echo f > f; {COMMIT}")],
        f"{REBASE}; sed -i '/^a5$/a one' a; sed -i '/^a15$/a use' a",
        "one use f",
    ),
    "two rebases, removed in a commit, written again": Story(
        [Turn(f"echo x >> b; {ONE}"), COMMIT_AND_REMOVE, Turn(f"{EARLY_REBASE}; echo f > f; {COMMIT}")],
        f"{REBASE}; sed -i '/^a5$/a one' a; sed -i '/^a15$/a use' a",
        "one use f",
    ),
    "two rebases, removed in a commit, stays out": Story(
        [Turn(f"echo x >> b; {ONE}"), COMMIT_AND_REMOVE, Turn(f"{EARLY_REBASE}; echo f > f; {COMMIT}")],
        f"{REBASE}; {NEW}",
        "f new",
        "one",
    ),
    "reverted, rebased, redone": Story(
        [Turn(ONE), f"{COMMIT}; git revert --no-edit HEAD"], f"{REBASE}; sed -i '/^a5$/a one' a; {NEW}", "one new"
    ),
    "polish committed, agent edits it": Story(
        [Turn(ONE), f"sed -i s/^one/mine/ a; {COMMIT}"],
        f"{REBASE_KEEPING_USER}; sed -i s/^mine/better/ a",
        "better",
        "one mine",
    ),
    "polish committed, turn 2, agent edits it": Story(
        [Turn(ONE), f"sed -i s/^one/mine/ a; {COMMIT}", Turn(f"sed -i '/^a15$/a two' a; {COMMIT}")],
        f"{REBASE_KEEPING_USER}; sed -i s/^mine/better/ a",
        "better two",
        "one mine",
    ),
    "junk file deleted, commit": Story(
        [Turn(f"echo junk > j; {ONE}"), f"rm j; {COMMIT}"], f"{REBASE}; {NEW}", "one new", "junk"
    ),
    "junk line deleted, commit": Story(
        [Turn(THREE), f"sed -i /^two/d a; {COMMIT}"], f"{REBASE}; {NEW}", "one three new", "two"
    ),
    "junk deleted, rest partly uncommitted": Story(
        [Turn(f"echo junk > j; {THREE}"), "rm j; git commit -qm c a"], f"{REBASE}; {NEW}", "one new three", "junk"
    ),
    "one file committed, agent edits the other": Story(
        [Turn(THREE), "git commit -qm c a"], f"{REBASE}; sed -i s/^three/drei/ b", "one two drei", "three"
    ),
    "one file committed, agent removes the other's line": Story(
        [Turn(THREE), "git commit -qm c a"], f"{REBASE}; sed -i /^three/d b", "one two", "three"
    ),
    "one file committed, other tweaked": Story(
        [Turn(THREE), "git commit -qm c a; sed -i s/^three/mine/ b"], f"{REBASE}; {NEW}", "one two mine new", "three"
    ),
    "one hunk committed, agent edits the other": Story(
        [Turn(THREE), "sed -i /^two/d a; git commit -qm c a; sed -i '/^a12$/a two' a"],
        f"{REBASE}; sed -i s/^two/zwei/ a",
        "one zwei three",
        "two",
    ),
    "turn 2 uncommitted over turn 1, agent edits it": Story(
        [Turn(ONE), COMMIT, Turn(f"sed -i s/^one/uno/ a; {COMMIT}")],
        f"{REBASE}; sed -i s/^uno/eins/ a",
        "eins",
        "one uno",
    ),
    "turn 2 uncommitted over turn 1, agent takes it back": Story(
        [Turn(ONE), COMMIT, Turn(f"sed -i s/^one/uno/ a; {COMMIT}")],
        f"{REBASE}; sed -i s/^uno/one/ a; {NEW}",
        "one new",
        "uno",
    ),
    "turn 2 removes, uncommitted, agent restores": Story(
        [Turn(THREE), COMMIT, Turn(f"sed -i /^one/d a; {COMMIT}")],
        f"{REBASE}; sed -i '/^a5$/a one' a; {NEW}",
        "one new",
    ),
    "commit only touches the file, agent edits": Story(
        [Turn(THREE), COMMIT_ELSEWHERE], f"{REBASE}; sed -i s/^one/uno/ a; sed -i /^two/d a", "uno three far", "one two"
    ),
    "commit only touches the file, line tweaked": Story(
        [Turn(THREE), f"sed -i s/^one/mine/ a; {COMMIT_ELSEWHERE}"], f"{REBASE}; {NEW}", "mine two far new", "one"
    ),
    "commit only touches the file, line deleted": Story(
        [Turn(THREE), f"sed -i /^two/d a; {COMMIT_ELSEWHERE}"], f"{REBASE}; {NEW}", "one far new", "two"
    ),
    "wipe, commit in the file": Story(
        [Turn(THREE), f"git reset -q --hard; sed -i s/^a18$/far/ a; {COMMIT}"],
        f"{REBASE}; {NEW}",
        "one two three far new",
    ),
    "agent merges instead": Story(
        [Turn(ONE), f"{COMMIT}; echo x >> b; {COMMIT}; sed -i s/^one/mine/ a; {COMMIT}"],
        "git merge -q -X theirs --no-edit main >/dev/null; sed -i s/^mine/better/ a",
        "better x",
        "one mine",
    ),
    "commit, rebase, uncommitted tweak": Story(
        [Turn(ONE), f"{COMMIT}; sed -i s/^one/mine/ a"], f"{REBASE}; {NEW}", "mine new", "one"
    ),
    "renamed in a commit": Story(
        [Turn(THREE), f"{COMMIT}; git mv a z; {COMMIT}"], f"{REBASE}; sed -i s/^one/uno/ z", "uno two", "one"
    ),
    "rival, keep mine, rebase takes mine": Story(
        [
            f"sed -i s/^a5$/mine/ a; {COMMIT}",
            Turn(f"sed -i s/^a5$/one/ a; echo x >> b; {COMMIT}"),
            f"git checkout -q a; {COMMIT}",
        ],
        f"{REBASE_KEEPING_USER}; {NEW}",
        "mine new",
        "one",
    ),
    "rival, resolved, agent edits it": Story(
        [
            f"sed -i s/^a5$/mine/ a; {COMMIT}",
            Turn(f"sed -i s/^a5$/one/ a; echo x >> b; {COMMIT}"),
            f"git checkout -q a; sed -i s/^mine/both/ a; {COMMIT}",
        ],
        f"{REBASE_KEEPING_USER}; sed -i s/^both/better/ a",
        "better",
        "one both",
    ),
    "two lines of mine added, rebase drops one": Story(
        [Turn(THREE), f"sed -i '/^one/a m1' a; sed -i '/^two/a m2' a; {COMMIT}"],
        f"{REBASE_KEEPING_USER}; sed -i /^m1/d a; {NEW}",
        "m1 m2 new",
    ),
    "rebase keeps the agent's side": Story(
        [Turn(ONE), f"sed -i s/^one/mine/ a; {COMMIT}"], f"{REBASE_KEEPING_AGENT}; {NEW}", "mine new", "one"
    ),
    "removed in a commit, squashed rebase repeats it": Story(
        [Turn("sed -i '/^a5$/a one' a; sed -i '/^a12$/a two' a"), f"{COMMIT}; sed -i /^two/d a; {COMMIT}"],
        f"echo x >> b; {REBASE}; {NEW}",
        "one new",
        "two",
    ),
}
CHOICES = {
    "removed in a commit, written again": "--from-base",
    "removed in a commit, written again, turn 2 uncommitted": "--from-base",
    "two rebases, removed in a commit, written again": "--from-base",
    "reverted, rebased, redone": "--from-base",
    "junk file deleted, commit": "--only-new",
    "junk line deleted, commit": "--only-new",
    "two lines of mine added, rebase drops one": "--only-new",
    "rebase keeps the agent's side": "--only-new",
    "removed in a commit, squashed rebase repeats it": "--only-new",
}
"""The stories whose last apply stops, with the option that gives what the person wants."""


def play(root, story):
    """Return a session after a story's last turn, which is not applied yet."""
    session = WorktreeSession(root, create_repository(root / "repository", FILES))
    for step in story.steps:
        if isinstance(step, Turn):
            session.work(step)
            session.apply()
        else:
            session.user.shell(step)
    session.work(story.last_turn)
    return session


@pytest.mark.release
@pytest.mark.parametrize("name", STORIES)
def test_apply_after_a_rebase_is_right_or_names_the_command_that_is(tmp_path, name):
    story = STORIES[name]
    session = play(tmp_path, story)
    option = CHOICES.get(name)
    if option:
        before = read_files(session.user.cwd)
        with pytest.raises(Conflict) as refusal:
            session.apply()
        assert read_files(session.user.cwd) == before
        assert option in re.findall(r"`oah session apply ses_1 (\S+)`", refusal.value.hint)
    start = choose_start(from_base=option == "--from-base", only_new=option == "--only-new")
    story.check(session, session.apply(start=start))
    session.work("echo later > later")
    story.check(session, session.apply())
    for number in range(2 if option == "--only-new" else 0):
        session.user.shell(COMMIT)
        session.work(f"{REBASE}; echo {number} > later")
        story.check(session, session.apply())
        assert (session.user.cwd / "later").read_text() == f"{number}\n"


@pytest.mark.parametrize(
    ("turns", "script"),
    [
        pytest.param(["echo other > k"], f"rm k; {COMMIT}", id="other file removed"),
        pytest.param(["rm j", "echo junk > j"], f"rm j; {COMMIT}", id="file dropped and written again"),
        pytest.param([], "rm n", id="new work thrown away"),
    ],
)
def test_only_new_answers_only_for_the_work_that_it_has_kept_out(tmp_path, turns, script):
    session = play(tmp_path, STORIES["junk file deleted, commit"])
    session.apply(start=MergeStart.LAST)
    for turn in turns:
        session.work(f"{turn}; echo more >> b")
        session.apply()
    session.user.shell(script)
    session.work(f"{REBASE}; echo later > later")
    with pytest.raises(Conflict, match="has work again"):
        session.apply()

"""Mix turns, rebases, people's pushes, merges, reverts, rejections, moves and kills, and check the rules after each.

Every piece of work is a new file, so sets of names describe what the base branch, the session's branch and the clone
must have. A failure prints the steps, and the test's name has the seed.
"""

import random

import pytest

from tests.support.mocks.git_server import BRANCH
from tests.support.plugins.ordering import FULL
from tests.support.samples.git_repos import git

SEEDS, STEPS = (range(40), 40) if FULL else (range(2), 16)
CHECK = "ls | sed -e /^report$/d -e /^app$/d > report; cp report ../../../checked"
REWRITES = (
    "git rebase -q --autostash origin/main",
    "git merge -q --no-edit origin/main",
    'test -z "$(git log -1 origin/main..)" || git commit -q --amend --allow-empty -m Amended',
)


class Life:
    def __init__(self, published, seed):
        self.random, self.forge = random.Random(seed), seed % 2 == 0
        self.session = published(forge=self.forge, check=CHECK)
        self.server = self.session.server
        self.count = 0
        self.unpublished, self.proposed, self.rejected, self.main = set(), set(), set(), {"app"}
        self.landed = []
        assert self.session.run("true", publish=False).error is None

    def name(self, kind):
        self.count += 1
        return f"{kind}{self.count}"

    def step(self):
        actions = [self.turn] * 5 + [self.look_back, self.advance_main, self.session.move]
        if self.landed:
            actions += [self.revert] * 2
        if self.is_proposed:
            actions += [self.merge] * 3 + [self.push_as_person] * 2 + [self.reject]
        action = self.random.choice(actions)
        print(action.__name__)
        action()
        assert self.server.files("main") == self.main
        if self.is_proposed:
            assert self.server.changes() == self.proposed, "rules 2 and 3: the branch has exactly the unmerged work"

    @property
    def is_proposed(self):
        return bool(self.proposed) and not self.rejected

    def turn(self):
        choose = self.random.choice
        name, publish = choose([self.name("agent")] * 4 + [None]), choose([True, True, True, False])
        script = [f'test "$(git rev-parse origin/main)" = {self.server.head("main")}']  # rule 4
        script += [f"test -e {each}" for each in sorted(self.proposed | self.unpublished)]
        script += choose([[], [], [choose(REWRITES)]])
        if name:
            script += [f"echo $$ >> {name}", choose([":", f"git add {name}; git commit -qm {name}"])]
            self.unpublished.add(name)
        meanwhile = [self.advance_main, *([self.merge, self.push_as_person] if self.is_proposed else [])]
        options = {"during": choose([None] * 5 + meanwhile), "kill_at": choose([None, self.random.randrange(9)])}
        options |= {"publish": publish, "move": choose([True, False])}
        print(" ", script[-3:], options)
        result = self.session.run("\n".join(script), **options)
        assert result.error is None
        assert result.turns == 1, "rule 5: a finished turn is not repeated"
        if publish:
            self.check_publication(result)

    def check_publication(self, result):
        if result.commit is None:
            assert not self.unpublished and not self.is_proposed, "rule 3: work is published"
            assert self.server.open is None
            return
        self.proposed |= self.unpublished
        self.unpublished = set()
        assert self.proposed, "rule 2: an empty difference opens nothing"
        assert result.warned("proposed again") == bool(self.rejected), "rule 2: rejected work is named"
        self.rejected = set()
        assert (result.commit, result.url) == (self.server.head(), self.server.open and self.server.open.url)
        assert bool(result.url) == self.forge
        checked = set((self.session.root / "checked").read_text().split())
        assert (result.check, checked) == ("passed", self.server.files(BRANCH) - {"app"}), "rule 1"
        assert result.warned("not published", "`report`"), "rule 1: an omitted file is named"
        touched = git(self.server.path, "log", "--no-merges", "--format=", "--name-only", f"main..{BRANCH}").split()
        assert sorted(touched) == sorted(self.proposed), "rules 3 and 5: no commit is doubled"

    def look_back(self):
        if not self.is_proposed:
            return
        before = self.server.head()
        result = self.session.run(f"git stash -qu; git checkout -q $(git merge-base origin/main {BRANCH})")
        assert (result.code, self.server.head()) == ("publish_incomplete", before), "rule 3"
        restore = f'git switch -q {BRANCH}; rm -f report; test -z "$(git stash list)" || git stash pop -q'
        assert self.session.run(restore, publish=False).error is None

    def advance_main(self):
        self.main.add(name := self.name("main"))
        self.server.on("main", f"echo x > {name}")

    def push_as_person(self):
        self.proposed.add(name := self.name("person"))
        rebase = self.random.choice([":", ":", "git rebase -q origin/main", "git merge -q --no-edit origin/main"])
        print(" ", rebase)
        self.server.on(BRANCH, f"{rebase}; echo x > {name}")

    def merge(self):
        style, delete = self.random.choice(["merge", "squash", "rebase"]), self.random.choice([True, False])
        print(" ", style, delete)
        self.server.merge(style, delete=delete)
        self.main |= self.proposed
        self.landed.append(self.proposed)
        self.proposed = set()

    def revert(self):
        names = self.landed.pop()
        self.main -= names
        self.server.on("main", f"git rm -q {' '.join(names)}")

    def reject(self):
        # Without a forge, only the deletion shows. A person's commits that the session never saw go with the branch.
        assert self.session.run("true", publish=False).error is None
        self.server.reject(delete=not self.forge or self.random.choice([True, False]))
        self.rejected = set(self.proposed)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS)
def test_rules_hold_after_each_step(published, seed):
    life = Life(published, seed)
    for _ in range(STEPS):
        life.step()

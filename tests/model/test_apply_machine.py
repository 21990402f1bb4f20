"""Random work of an agent and a user, after which each apply must give what plain `git merge` gives.

The oracle makes a commit of each version of the session's files, and merges it into a commit of the checkout's files.
A commit that both sides share may edit applied work. Unless that file had a conflict, such an edit counts as applied.
Every turn also adds a file of its own, which only a stash, a reset or a revert removes again. Nothing is left of an
apply once all such files that it has written are gone.
"""

import random
import re
import shutil
from dataclasses import dataclass
from itertools import count

import pytest

from oah.adapters.git.trees import list_names
from tests.support.harnesses.file_exchange import Pair, Side, list_changed, read_files
from tests.support.harnesses.worktree_session import WorktreeSession
from tests.support.samples.git_repos import create_repository

FILES = {name: "".join(f"{name} {number}\n" for number in range(20)).encode() for name in "abc"}
MARKER = re.compile(rb"(?m)^([<=>]{7}).*\n")


@dataclass
class Applied:
    commit: str
    own_files: set[str]
    conflicts: set[str]


class Oracle:
    """Plain git, in a repository that borrows the objects of the user's."""

    def __init__(self, root, repository):
        self.side = Side(root, "oracle")
        self.side.shell(f"git init -q; echo {repository}/.git/objects > .git/objects/info/alternates")

    def commit(self, side, *parents):
        options = " ".join(f"-p {each}" for each in dict.fromkeys(parents))
        stage = f"git read-tree --empty; git --work-tree={side.cwd} add -A"
        return self.side.shell(f"{stage}; git commit-tree -m . {options} $(git write-tree)").strip()

    def absorb(self, applied, shared, conflicted):
        """Return an applied version in which a shared commit wins its conflicts, except in the `conflicted` files."""
        if not (paths := self.merge(applied, shared)[1] - conflicted):
            return applied
        unmerged = self.merge(applied, shared, "-X theirs")[1]
        for path in unmerged:
            self.side.shell(f"git checkout -q --theirs {path} 2>/dev/null || rm -f {path}")
        self.side.shell(f"git read-tree {applied}; git update-index --add --remove {' '.join(paths)}")
        parents = self.side.shell(f"git rev-parse {applied}^@").split()
        return self.side.shell(f"git commit-tree -m . -p {' -p '.join(parents)} $(git write-tree)").strip()

    def merge(self, ours, theirs, options=""):
        """Return the files after the merge, and those with conflicts."""
        for path in self.side.cwd.iterdir():
            _ = path.name == ".git" or (shutil.rmtree(path) if path.is_dir() else path.unlink())
        self.side.shell(f"git read-tree --empty; git reset -q --hard {ours}")
        self.side.shell(
            f"git merge -q --no-commit --no-ff {options} {theirs} >/dev/null 2>&1 || test -f .git/MERGE_HEAD"
        )
        return read_files(self.side.cwd), set(self.side.shell("git diff --name-only --diff-filter=U").split())


class Machine:
    """The steps that both callers share. `owner` has the checkout, and `agent` the session's files."""

    def __init__(self, root, seed):
        self.random = random.Random(seed)
        self.numbers = count()
        self.repository = create_repository(root / "repository", FILES)
        self.oracle = Oracle(root, self.repository)
        self.applied = []

    def run(self, rounds):
        for _ in range(rounds):
            self.turn()
            self.act()
            self.apply()
            self.act()

    def edit(self, side):
        """Add, change or remove a line, or add or remove a file. Every new line is unique."""
        text = f"new {next(self.numbers)}"
        path = self.random.choice(sorted(side.cwd.glob("[a-f]*")) or [None])
        kind = self.random.choice(["insert"] * 3 + ["change"] * 3 + ["remove"] * 2 + ["create", "delete"])
        if kind == "create" or path is None:
            (side.cwd / f"f{next(self.numbers)}").write_text("".join(f"{text} {each}\n" for each in range(6)))
        elif kind == "delete":
            path.unlink()
        else:
            lines = path.read_text().splitlines(keepends=True)
            at = self.random.randrange(len(lines) + 1)
            lines[at : at + (kind != "insert")] = [f"{text}\n"] * (kind != "remove")
            path.write_text("".join(lines))

    def work(self):
        self.resolve(self.agent)
        own_file = f"turn-{next(self.numbers)}"
        (self.agent.cwd / own_file).write_text(f"{own_file}\n")
        for _ in range(3):
            self.edit(self.agent)
        commit = "git add -A; git commit -qm work"
        rebase = f"{commit}; git rebase -q -X theirs main >/dev/null 2>&1 || git rebase --abort"
        self.agent.shell(self.random.choice([":", commit, rebase, rebase]))

    def act(self):
        """Let the checkout's owner work, and sometimes undo work."""
        commit = "git add -A; git commit -qm mine --allow-empty"
        revert = "git revert --no-edit HEAD >/dev/null 2>&1 || :"
        match self.random.choice(["edit", "edit", "commit", "commit", "revert", "stash", "nothing"]):
            case "edit":
                self.edit(self.owner)
            case "commit":
                self.edit(self.owner)
                self.owner.shell(commit)
            case "revert":
                is_clean = not self.owner.shell("git status --porcelain")
                has_commit = len(self.owner.shell("git rev-list HEAD").split()) > 1
                self.owner.shell(revert if is_clean and has_commit else f"{commit}; {revert}")
            case "stash":
                self.owner.shell("git stash -qu" + self.random.choice(["", "; git stash pop -q 2>/dev/null || :"]))

    def resolve(self, side):
        for path in side.cwd.glob("[a-f]*"):
            path.write_bytes(MARKER.sub(b"", path.read_bytes()))

    def apply(self):
        before = read_files(self.owner.cwd)
        while self.applied and self.applied[-1].own_files.isdisjoint(before):
            self.applied.pop()
        earlier = [self.find_applied()] if self.applied else []
        theirs = self.oracle.commit(self.agent, *self.list_parents(self.agent), *earlier)
        ours = self.oracle.commit(self.owner, *self.list_parents(self.owner), *earlier)
        expected, conflicts = self.oracle.merge(ours, theirs)
        written, reported_conflicts, undone = self.merge()
        after = read_files(self.owner.cwd)
        assert normalize(after) == normalize(expected)
        assert (written - conflicts, reported_conflicts) == (list_changed(before, after) - conflicts, conflicts)
        assert {name for each in self.applied for name in each.own_files}.difference(after) <= undone
        self.applied.append(
            Applied(theirs, {name for name in after.keys() - before if name.startswith("turn-")}, conflicts)
        )
        self.resolve(self.owner)

    def find_applied(self):
        return self.applied[-1].commit


def normalize(files):
    """Return the files without the labels of their conflict markers."""
    return {name: MARKER.sub(rb"\1\n", content) for name, (_, content) in files.items()}


class UserMachine(Machine):
    def __init__(self, root, seed):
        super().__init__(root, seed)
        self.session = WorktreeSession(root, self.repository)
        self.owner, self.agent = self.session.user, self.session.agent

    def turn(self):
        self.session.work(self.work)

    def list_parents(self, side):
        return side.shell("git rev-parse HEAD").split()

    def find_applied(self):
        shared = self.owner.shell("git merge-base HEAD oah/ses_1").strip()
        return self.oracle.absorb(
            self.applied[-1].commit, shared, set().union(*(each.conflicts for each in self.applied))
        )

    def merge(self):
        outcome = self.session.apply()
        return list_names(outcome.files), set(outcome.conflicts), set(outcome.undone)


class LeadMachine(Machine):
    """A child's versions descend from the lead's files at the latest task that has brought other files."""

    def __init__(self, root, seed):
        super().__init__(root, seed)
        self.pair = Pair(root, self.repository)
        self.owner, self.agent = self.pair.lead, self.pair.kid
        self.tree = self.task = None

    def run(self, rounds):
        super().run(rounds)
        self.apply()
        for _ in range(2):
            self.check_git_command()

    def turn(self):
        has_task = self.task is None or self.random.random() < 0.5
        if has_task and (tree := self.pair.offer()["tree"]) != self.tree:
            self.tree, self.task, self.applied = tree, self.oracle.commit(self.owner), []
        self.pair.work(self.work)

    def check_git_command(self):
        """Let the child run a git command. The lead's work must survive its apply, or a warning must name the file."""
        self.owner.shell("echo draft >> draft")
        self.edit(self.owner)
        commands = [
            "stash -qu",
            "reset -q --hard",
            "clean -qf",
            "switch -qC side; git add -A; git commit -qm .; git switch -q main",
            "stash -q; git checkout -q $(git rev-list HEAD | tail -1)",
        ]
        fix = f"repair-{next(self.numbers)}"
        self.pair.task(f"git {self.random.choice(commands)}; echo {fix} > {fix}")
        before = read_files(self.owner.cwd)
        self.pair.apply()
        assert list_changed(before, read_files(self.owner.cwd)) == {fix, *self.pair.activity.removed}
        assert not self.pair.activity.removed or not self.pair.activity.restored

    def list_parents(self, _side):
        return [self.task]

    def merge(self):
        merge = self.pair.apply()
        return set(merge["merged"]), set(merge["conflicts"]), set(merge["reworked"])


@pytest.mark.parametrize("seed", [*range(2), *(pytest.param(each, marks=pytest.mark.release) for each in range(2, 40))])
@pytest.mark.parametrize("machine", [UserMachine, LeadMachine])
def test_apply_gives_what_git_merge_gives(tmp_path, machine, seed):
    machine(tmp_path, seed).run(5)

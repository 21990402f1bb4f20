"""Merge sets of files with plain git, as the standard for `apply`."""

import re
import shutil

from tests.support.harnesses.file_exchange import Side, read_files

MARKER = re.compile(rb"(?m)^([<=>]{7}).*\n")


class Oracle:
    """Plain git, in a repository that borrows the objects of the user's."""

    def __init__(self, root, repository):
        self.side = Side(root, "oracle")
        self.side.shell(f"git init -q; echo {repository}/.git/objects > .git/objects/info/alternates")

    def commit(self, side, *parents):
        options = " ".join(f"-p {each}" for each in dict.fromkeys(parents))
        stage = f"git read-tree --empty; git --work-tree={side.cwd} add -A"
        return self.side.shell(f"{stage}; git commit-tree -m . {options} $(git write-tree)").strip()

    def copy(self, commit, *parents):
        options = " ".join(f"-p {each}" for each in dict.fromkeys(parents))
        return self.side.shell(f"git commit-tree -m . {options} {commit}^{{tree}}").strip()

    def absorb(self, applied, newest, shared, conflicted):
        """Return both versions after a shared commit has won its conflicts, except in the `conflicted` files.

        In `newest`, it wins only where the applied lines are unchanged.
        """
        if not (paths := self.merge(applied, shared)[1] - conflicted):
            return applied, newest
        repeated = self._settle(applied, shared, "ours")
        edited = self._settle(applied, shared, "theirs", repeated)
        applied = self._take(applied, paths)
        self._settle(edited, self.copy(newest, repeated), "theirs")
        return applied, self._take(newest, paths)

    def _settle(self, ours, theirs, winner, *parents):
        """Merge with one side winning each conflict, and return a commit of the files."""
        for path in self.merge(ours, theirs, f"-X {winner}")[1]:
            self.side.shell(f"git checkout -q --{winner} {path} 2>/dev/null || rm -f {path}")
        return self.commit(self.side, *parents)

    def _take(self, commit, paths):
        """Return a copy of a commit that has the last merge's version of some files."""
        self.side.shell(f"git read-tree {commit}; git update-index --add --remove {' '.join(paths)}")
        parents = self.side.shell(f"git rev-parse {commit}^@").split()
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


def normalize(files):
    """Return the files' contents without the labels of their conflict markers."""
    return {name: MARKER.sub(rb"\1\n", content) for name, (_, content) in files.items()}

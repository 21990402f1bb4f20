"""Make a clone usable again after it has lost objects that the server no longer has either.

The session's own commits are intact, but their ancestors and the unchanged parts of their trees may be missing. Each
such commit is copied. The copy builds on a commit of the server, which also stands in for the missing files.
"""

import os
import re
from collections.abc import Mapping

from oah.adapters.git.clone.parts import GitClone
from oah.adapters.git.clone.shell import CloneShell
from oah.adapters.git.command import BASE_REF, OBJECT_ID
from oah.core.model.repositories.branches import PLACEHOLDER_TEXT
from oah.ports.repositories import Salvaged

_STASH_REF = "refs/stash"
_OWN_REFS = ("HEAD", "refs/heads/", "refs/tags/", "refs/notes/", "refs/oah/set-aside/")
_GITLINK_MODE = "160000"
_SIGNATURE = re.compile(r"(?m)^(gpgsig|gpgsig-sha256|mergetag) .*(\n .*)*\n")


def reset_object_store(shell: CloneShell, *, with_placeholder: bool) -> None:
    """Make a damaged clone a valid repository again. One of an empty repository needs its placeholder commit."""
    shell.including("salvage.sh").call("reset_object_store")
    if with_placeholder:
        shell.run("g mktree </dev/null && g hash-object -w --stdin -t commit", stdin=PLACEHOLDER_TEXT)


def has_objects(shell: CloneShell, revisions: bytes) -> bool:
    """Return whether the clone has every object that the revisions select."""
    return not shell.including("salvage.sh").run("is_complete --stdin || echo no", stdin=revisions)


def verify_history(shell: CloneShell) -> None:
    """Raise AgentError if the session's history lacks an object. Broken copies of the server's branches are deleted."""
    shell.including("salvage.sh").call("verify_history")


class Salvage:
    """Repairs a clone that has lost git objects which the server no longer has either.

    `onto` is the commit that replaces missing parents, and `heads` has the server's branches.
    """

    def __init__(self, clone: GitClone, onto: str, heads: Mapping[str, str]) -> None:
        self._clone = clone
        self._shell = clone.shell.including("salvage.sh")
        self._onto = onto
        self._heads = heads
        self._commits: dict[str, str | None] = {}
        self._trees: dict[str, str | None] = {}
        self._moved: list[str] = []
        self._lost: list[str] = []
        self._lost_files: set[str] = set()

    def run(self) -> Salvaged:
        """Repair the refs, the stashes, the index and the submodules. Raises AgentError."""
        self._shell.call("recreate_objects")
        for line in self._shell.call("list_broken_refs").splitlines():
            name, _, commit = line.partition(" ")
            if name != _STASH_REF:
                self._repair_ref(name, commit)
        self._repair_stashes()
        self._repair_index()
        self._lost += [f"the submodule {name}" for name in self._shell.call("remove_broken_submodules").splitlines()]
        self._shell.call("forget_broken_history")
        return Salvaged(
            base=self._clone.history.base_commit(), moved=self._moved, lost=self._lost, files=sorted(self._lost_files)
        )

    def _repair_ref(self, name: str, commit: str) -> None:
        short = name.removeprefix("refs/heads/")
        is_own = name.startswith(_OWN_REFS)
        target = self._copy_history(commit) if is_own else None
        if target is not None:
            self._moved.append(short)
        elif name in ("HEAD", BASE_REF, self._shell.run("g symbolic-ref -q HEAD || :")):
            target = self._onto
        elif short in self._heads:
            target = self._heads[short]
        elif is_own:
            self._lost.append(short)
        self._shell.run('g update-ref --no-deref "$@"', *((name, target) if target else ("-d", name)))

    def _repair_stashes(self) -> None:
        """Rebuild the list of stashes from repaired copies, because git cannot edit a list with broken entries."""
        log = self._shell.run("cat .git/logs/refs/stash 2>/dev/null || :")
        entries = re.findall(r"(?m)^\w+ (\w+) [^\t\n]*\t?(.*)", log)
        copies = [self._copy_history(commit) for commit, _ in entries]
        self._shell.run(f"g update-ref -d {_STASH_REF}")
        for age, ((commit, message), copy) in enumerate(zip(entries, copies, strict=True), start=1):
            name = f"stash@{{{len(entries) - age}}}"
            if copy is None:
                self._lost.append(name)
                continue
            if copy != commit:
                self._moved.append(name)
            self._shell.run(f'g update-ref --create-reflog -m "$1" {_STASH_REF} "$2"', message or "Stash", copy)

    def _repair_index(self) -> None:
        entries = re.findall(r"(\d+) (\w+) (\d)\t([^\0]+)", self._shell.run("g ls-files -sz"))
        missing = self._find_missing([blob for mode, blob, _, _ in entries if mode != _GITLINK_MODE])
        lines = []
        for mode, blob, stage, path in entries:
            if found := self._stand_in(path, "blob") if blob in missing else blob:
                lines.append(f"{mode} {found} {stage}\t{path}\0")
        self._shell.call("replace_index", stdin=os.fsencode("".join(lines)))

    def _copy_history(self, tip: str) -> str | None:
        """Return a commit with a complete history: `tip` itself or its copy. Return None if `tip` is missing."""
        pending = [tip]
        while pending:
            commit = pending.pop()
            if commit in self._commits:
                continue
            if self._is_complete(commit):
                self._commits[commit] = commit
                continue
            text = self._shell.run('g cat-file commit "$1" 2>/dev/null || :', commit)
            parents = re.findall(r"(?m)^parent (\w+)$", text.partition("\n\n")[0])
            if unvisited := [each for each in parents if each not in self._commits]:
                pending += [commit, *unvisited]
            else:
                self._commits[commit] = self._copy_commit(text, parents) if text else None
        return self._commits[tip]

    def _copy_commit(self, text: str, parents: list[str]) -> str:
        header, _, message = text.partition("\n\n")
        first_line, _, rest = header.partition("\n")
        tree = self._copy_tree(first_line.removeprefix("tree "), "") or self._clone.files.tree(self._onto)
        copies = dict.fromkeys(self._commits[each] or self._onto for each in parents)
        rest = _SIGNATURE.sub("", re.sub(r"(?m)^parent \w+\n", "", f"{rest}\n"))
        copy = "".join((f"tree {tree}\n", *(f"parent {each}\n" for each in copies), rest, f"\n{message}\n"))
        return self._shell.run("g hash-object -w --literally -t commit --stdin", stdin=os.fsencode(copy))

    def _copy_tree(self, tree: str, prefix: str) -> str | None:
        """Return a complete tree: `tree` itself or its copy. Return None if `tree` is missing."""
        if tree not in self._trees:
            self._trees[tree] = tree if self._is_complete(tree) else self._replace_missing_entries(tree, prefix)
        return self._trees[tree]

    def _replace_missing_entries(self, tree: str, prefix: str) -> str | None:
        listing = self._shell.run('g ls-tree -z "$1" 2>/dev/null || :', tree)
        entries = re.findall(r"(\d+) (\w+) (\w+)\t([^\0]+)", listing)
        if not entries:
            return None
        missing = self._find_missing([name for _, kind, name, _ in entries if kind == "blob"])
        lines = []
        for mode, kind, name, path in entries:
            found = self._copy_tree(name, f"{prefix}{path}/") if kind == "tree" else None if name in missing else name
            if found := found or self._stand_in(prefix + path, kind):
                lines.append(f"{mode} {kind} {found}\t{path}\0")
        return self._shell.run("g mktree -z", stdin=os.fsencode("".join(lines)))

    def _stand_in(self, path: str, kind: str) -> str | None:
        """Mark a path as lost, and return the git object ID of its version in the remote's commit, if any."""
        self._lost_files.add(path)
        script = '[ "$(g cat-file -t "$1" 2>/dev/null)" != "$2" ] || g rev-parse --verify "$1"'
        return self._shell.run(script, f"{self._onto}:{path}", kind) or None

    def _is_complete(self, name: str) -> bool:
        return bool(OBJECT_ID.fullmatch(name) and self._shell.run('! is_complete "$1" || echo yes', name))

    def _find_missing(self, names: list[str]) -> set[str]:
        listing = self._shell.run("g cat-file --batch-check", stdin="\n".join(names).encode())
        return set(re.findall(r"(?m)^(\w+) missing$", listing))

"""Read the state of a clone's files."""

import os
import re
from collections.abc import Collection, Sequence

from oah.adapters.git.clone.inspection import Inspection, parse_inspection
from oah.adapters.git.clone.shell import CloneShell
from oah.adapters.git.command import BASE_REF
from oah.core.model.repositories.outgoing import Candidate

_CHANGE = re.compile(r":\d+ (\d+) \w+ (\w+) \w\0([^\0]+)\0")


class GitFiles:
    """Implements `CloneFiles`."""

    def __init__(self, shell: CloneShell) -> None:
        self._shell = shell

    def exists(self) -> bool:
        return os.path.lexists(self._shell.top / ".git")

    def end_turn(self) -> None:
        self._shell.inspections.start()

    def inspect(self) -> Inspection:
        """Return the last scan of the files, or make one."""
        return self._shell.inspections.get(lambda: parse_inspection(self._shell.call("inspect")))

    def scan(self) -> Inspection:
        """Return a scan that also has the files that the last commit has left out."""
        if (known := self._shell.inspections.current) and known.is_committed:
            self._shell.inspections.clear()
        return self.inspect()

    def working_tree(self) -> str:
        return self.scan().tree

    def read_work(self) -> Candidate | None:
        found = self.scan()
        return Candidate(found.tree, found.head) if found.is_complete and found.head else None

    def tree(self, commit: str | None = None) -> str:
        known = self._shell.inspections.current
        if commit is None or (known and known.is_committed and known.head == commit):
            return self.inspect().tree
        return self._shell.object_id('g rev-parse --verify "$1^{tree}"', commit)

    def inspected_tree(self) -> str | None:
        known = self._shell.inspections.current
        return known.tree if known and known.is_complete else None

    def head(self) -> str:
        """Return the current commit, which is that of the last inspection while that is valid."""
        known = self._shell.inspections.current
        return (known and known.head) or self._shell.object_id("g rev-parse --verify HEAD")

    def base_tree(self) -> str:
        known = self._shell.inspections.current
        return (known and known.base_tree) or self.tree(BASE_REF)

    def list_changed(self, patterns: Sequence[str], commit: str | None = None) -> list[str]:
        return self._shell.call("list_changed", commit or self.tree(), *(f":(glob){each}" for each in patterns)).split(
            "\0"
        )[:-1]

    def list_new_matches(self, commit: str, path: str, expression: str) -> list[str]:
        return self._shell.call("list_new_matches", commit, expression, path).splitlines()

    def read_edit(self, path: str, *, limit: int) -> bytes | None:
        if not os.path.lexists(self._shell.top / path):
            return None
        text = self._shell.call("read_edit", path, str(limit + 1))
        return os.fsencode(text[:-1]) if text else None

    def list_differences(self, old: str, new: str) -> list[str]:
        return list(self._compare(old, new))

    def add_edits(self, tree: str, *, since: str, without: Collection[str]) -> str:
        current = self.tree()
        if tree == since and not without:
            return current
        skipped = {*without, *self._compare(tree, since)}
        entries = (f"{entry}\t{path}\0" for path, entry in self._compare(since, current).items() if path not in skipped)
        return self._shell.object_id('apply_entries "$1"', tree, stdin=os.fsencode("".join(entries)))

    def _compare(self, old: str, new: str) -> dict[str, str]:
        """Return the new mode and object ID of each path that differs between two trees."""
        listing = "" if old == new else self._shell.call("compare_trees", old, new)
        return {path: f"{mode} {name}" for mode, name, path in _CHANGE.findall(listing)}

"""Decide which of a session's earlier applies count.

The next merge starts from the last apply that counts, so a part that was undone stays undone. This decision is a guess.
`oah.core.policy.sessions.missing_work` therefore builds the report without it.

`oah.core.model.sessions.applies` defines the terms. A *tree* is the name of a set of files.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Protocol

from oah.core.model.sessions.applies import ApplyRecord


@dataclass(frozen=True, slots=True)
class Traces:
    """The effect of taking a change out of a tree. The files have their names in that tree.

    Attributes:
        kept: The files that have one of the change's edits, whatever its spacing.
        rewritten: The files that have other text in the place of an edit.
    """

    kept: AbstractSet[str] = frozenset()
    rewritten: AbstractSet[str] = frozenset()


class Evidence(Protocol):
    """A checkout's files and its history."""

    @property
    def files(self) -> str:
        """The tree of the current files."""

    def compare(self, old: str, new: str) -> Mapping[str, tuple[str, str]]:
        """Return the old and the new entry of each file that differs between two trees."""

    def get_entry(self, tree: str, path: str) -> str:
        """Return a file's entry."""

    def find_name(self, tree: str, path: str) -> str:
        """Return the name that a file has in a tree, in case the checkout has renamed it."""

    def edit(self, tree: str, entries: Mapping[str, str]) -> str:
        """Return a tree with other entries for some paths."""

    def find_traces(self, tree: str, old: str, new: str) -> Traces:
        """Try to take the change from `old` to `new` out of a tree. This needs a merge."""

    def list_leftovers(self, record: ApplyRecord, paths: Collection[str]) -> AbstractSet[str]:
        """Return those paths that are untracked files, if git has reset or stashed the checkout since an apply."""

    def list_commits(self, record: ApplyRecord, paths: Collection[str]) -> Iterable[tuple[str, str]]:
        """Return the tree and the parent's tree of each commit since an apply that has changed one of the paths."""


def collect_before(records: Sequence[ApplyRecord]) -> dict[str, str]:
    """Return the entry that each file had before the first of these applies that changed it."""
    return {path: entry for record in reversed(records) for path, entry in record.before.items()}


def count_applies(evidence: Evidence, versions: Sequence[str], records: Sequence[ApplyRecord]) -> int:
    """Return the number of the last apply that counts, or 0 if none does.

    `versions` has the tree of the session's base, and then the tree that each of the records has applied. An apply
    counts if the checkout has something that sets it apart from each earlier version.
    """
    for number in range(len(records), 0, -1):
        if records[number - 1].is_rejection or all(
            _has_had(evidence, versions[earlier], versions[number], records[earlier:number])
            for earlier in reversed(range(number))
        ):
            return number
    return 0


def _has_had(evidence: Evidence, old: str, new: str, records: Sequence[ApplyRecord]) -> bool:
    """Return whether the files, or a commit since the last of the records, have some of the change that those made."""
    if not (changed := evidence.compare(old, new)):
        return True
    # A reset leaves untracked files behind, so they show nothing unless the change has no other files.
    leftovers = evidence.list_leftovers(records[-1], changed)
    if len(leftovers) < len(changed):
        old = evidence.edit(old, {path: changed[path][1] for path in leftovers})
    before = collect_before(records)

    def has(tree: str) -> bool:
        return _has_change(evidence, tree, old, new, before)

    return has(evidence.files) or any(
        has(commit) and not has(parent) for commit, parent in evidence.list_commits(records[-1], before)
    )


def _has_change(evidence: Evidence, tree: str, old: str, new: str, before: Mapping[str, str]) -> bool:
    """Return whether a tree has an edit of the change from `old` to `new`, or a rewrite in each of its files.

    A file that is still as it was `before` the change shows nothing. Some earlier releases did not record that.
    """
    changed = evidence.compare(old, new)
    names = {path: evidence.find_name(tree, path) for path in before or changed}
    touched = {
        name for path, name in names.items() if name != path or evidence.get_entry(tree, path) != before.get(path)
    }
    if any(evidence.get_entry(tree, path) == changed[path][1] for path in touched.intersection(changed)):
        return True
    if not touched:
        return False
    traces = evidence.find_traces(tree, old, new)
    return not touched.isdisjoint(traces.kept) or len(touched.intersection(traces.rewritten)) >= len(changed)

"""Decide what a checkout has left of its earlier applies.

An apply counts as long as the checkout has something left of it. The next merge then starts from that version, so a
part that was undone stays undone. `oah.core.model.sessions.applies` defines the terms.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Protocol

from oah.core.model.sessions.applies import ApplyRecord


class CheckoutFiles(Protocol):
    """A checkout's current files."""

    @property
    def renames(self) -> Mapping[str, str]:
        """The current name of each missing file that was found under another one."""

    def get_entry(self, path: str) -> str:
        """Return a file's entry."""


@dataclass(frozen=True, slots=True)
class Traces:
    """The effect of taking an applied version out of a checkout. The files have their current names.

    Attributes:
        affected: The files that would change or conflict.
        rewritten: Those among them that would only conflict, and have none of the version's new lines.
    """

    affected: AbstractSet[str]
    rewritten: AbstractSet[str] = frozenset()


def collect_before(steps: Sequence[ApplyRecord]) -> dict[str, str]:
    """Return the entry that each file had before the first of these steps that changed it."""
    return {path: entry for step in reversed(steps) for path, entry in step.before.items()}


def find_name(files: CheckoutFiles, path: str) -> str:
    """Return the current name of a file."""
    return files.renames.get(path, path)


def has_remains(steps: Sequence[ApplyRecord], files: CheckoutFiles, find_traces: Callable[[], Traces]) -> bool:
    """Return whether a checkout has anything left of some steps.

    `find_traces` needs a merge, so it is called only if no file is still as the steps have written it.
    """
    before = collect_before(steps)
    after = {path: entry for step in steps for path, entry in step.after.items()}
    if any(before[path] != entry == files.get_entry(path) for path, entry in after.items()):
        return True
    traces = find_traces()
    remains = set(traces.affected)
    if before:  # Some earlier releases did not record the files.
        remains &= {find_name(files, path) for path, entry in before.items() if not _is_unchanged(files, path, entry)}
    # Other lines in the place of the agent's can be a rewrite, or an edit after a reset. The other files decide.
    is_reset = any(find_name(files, path) not in remains for path in before if before[path] != after.get(path))
    return bool(remains - traces.rewritten if is_reset else remains)


def list_taken_back(
    steps: Sequence[ApplyRecord], files: CheckoutFiles, edited: Iterable[str], find_traces: Callable[[], Traces]
) -> list[str]:
    """Return the files that have nothing left of their applied change.

    `edited` has the files of that change in which the checkout now differs from the applied version.
    """
    before = _collect_latest_before(steps)
    paths = [path for path in edited if path in before or not before]
    if not paths:
        return []
    affected = find_traces().affected
    return [
        path
        for path in paths
        if find_name(files, path) not in affected or (path in before and _is_unchanged(files, path, before[path]))
    ]


def select_written(steps: Sequence[ApplyRecord], files: CheckoutFiles, paths: Collection[str]) -> list[str]:
    """Return those files that a step has written, or all of them if no step has recorded its files."""
    if not (written := collect_before(steps)):
        return list(paths)
    return [path for path in paths if path in written or find_name(files, path) in written]


def select_reset(steps: Sequence[ApplyRecord], files: CheckoutFiles, paths: Iterable[str]) -> list[str]:
    """Return those files that are exactly as before their latest apply."""
    before = _collect_latest_before(steps)
    return [path for path in paths if _is_unchanged(files, path, before.get(path, ""))]


def _collect_latest_before(steps: Sequence[ApplyRecord]) -> dict[str, str]:
    return collect_before(steps[::-1])


def _is_unchanged(files: CheckoutFiles, path: str, entry: str) -> bool:
    return files.get_entry(path) == entry and path not in files.renames

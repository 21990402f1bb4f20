"""Tell a child's git commands from its edits.

A stash, a reset or a checkout can take the lead's work out of a child's files. The child's change would then undo that
work. Git logs such commands, so the lead's work is put back before the change is captured.

`git clean` and `git restore` leave no log, and look the same as edits. Their effect stays in the change, and is named.
"""

import os
from dataclasses import dataclass

from oah.adapters.git.trees import Trees


@dataclass(frozen=True, slots=True)
class Moves:
    """What a child has done in git since it got its lead's files.

    Attributes:
        start: The lead's commit.
        fork: The last commit that the child's `HEAD` shares with `start`.
        has_reset: Whether a stash, a reset or a checkout has run.
        untracked: The files of `start` that are in the directory, but no longer in the index.
        stashes: The description of each new stash.
        branches: The other branches with commits that `HEAD` lacks.
        shelved: The trees of those stashes and of all commits that `HEAD` has left.
    """

    start: str
    fork: str
    has_reset: bool
    untracked: list[str]
    stashes: list[str]
    branches: list[str]
    shelved: list[str]


def read_moves(trees: Trees) -> Moves | None:
    """Return a child's moves, or None if the worker that delivered its files has left no record."""
    found: dict[str, list[str]] = {}
    for line in os.fsdecode(trees.shell.call("describe_moves")).splitlines():
        kind, _, value = line.partition(" ")
        found.setdefault(kind, []).append(value)
    if "start" not in found:
        return None
    return Moves(
        start=found["start"][0],
        fork=found["fork"][0] or trees.empty,
        has_reset="reset" in found,
        untracked=found.get("untracked", []),
        stashes=found.get("stash", []),
        branches=found.get("branch", []),
        shelved=found.get("shelved", []),
    )


def find_lost_work(trees: Trees, moves: Moves, lead_files: str, current: str) -> tuple[dict[str, str], list[str]]:
    """Find the files in which a child has nothing left of the lead's work since the commit `moves.fork`.

    Returns the files that a git command explains, each with its entry in that commit, and a list of the others.
    """
    work = trees.compare(moves.fork, lead_files)
    changed = trees.compare(lead_files, current)
    if not (touched := {path: old for path, (old, _) in work.items() if path in changed}):
        return {}, []
    reverted = trees.revert(current, trees.edit(lead_files, touched), lead_files)
    remains = trees.compare(current, reverted.tree).keys() - reverted.conflicts
    rewritten = reverted.conflicts - trees.list_kept(moves.fork, lead_files, current)
    lost = touched.keys() - remains - (reverted.conflicts - rewritten)
    uncommitted = trees.compare(moves.start, lead_files)
    shelved = {*trees.list_entries(tree) for tree in moves.shelved}
    # A reset leaves untracked files alone, so one that is neither in a stash nor in a commit was deleted.
    untracked = {path for path, (old, _) in uncommitted.items() if not old}.difference(shelved)
    is_moved = bool(moves.stashes) or moves.fork != moves.start
    explained = (lost if is_moved else lost - rewritten) - untracked if moves.has_reset else set()
    return {path: touched[path] for path in explained}, sorted(lost - explained - rewritten)

"""Merge a session's newest version into a checkout that may have any part of several earlier versions.

One merge from the oldest version would miss the removal of work that only a later version has added. It would also
mark a conflict where the checkout has a later version's lines. So there is a merge from each version.
"""

from collections.abc import Iterator, Mapping, Sequence

from oah.adapters.git.trees import Merged, Trees
from oah.core.policy.sessions.missing_work import count_changes


def replay(
    trees: Trees, versions: Sequence[str], files: str, newest: str, renames: Mapping[str, str], labels: tuple[str, str]
) -> Merged:
    """Return the tree `files` with the session's work since each of the `versions`, which are oldest first.

    `renames` has the checkout's name for each file that it has renamed.
    """
    *versions, newest = _rename_new_files(trees, [*versions, newest], renames)
    older = [trees.compare(each, newest) for each in versions]
    # A file that is exactly as in some version needs no merge.
    outdated = {
        path: new
        for path, (own, new) in trees.compare(files, newest).items()
        if own and new and any(each.get(path) == (own, new) for each in older)
    }
    pending = trees.compare(files, newest).keys() - outdated.keys() | renames.keys()
    files = trees.edit(files, outdated)
    # Versions that differ only in other files give the same merge.
    distinct = dict.fromkeys(tuple((path, each[path][0]) for path in each if path in pending) for each in older)
    bases = [trees.edit(newest, dict(each)) for each in distinct]

    doubtful = {}
    for base in sorted(bases, key=lambda each: len([*_list_changed_lines(trees, each, files)])):
        merged = trees.merge_favouring([base], files, newest, "ours")
        files, doubtful[base] = merged.tree, merged.conflicts
    return _mark_conflicts(trees, {base: doubtful[base] for base in bases}, files, newest, labels)


def _rename_new_files(trees: Trees, versions: Sequence[str], renames: Mapping[str, str]) -> Sequence[str]:
    """Return versions in which each file that is new since the first one has the checkout's name.

    A merge follows only the rename of a file in its base. It would add a newer file a second time.
    """
    if not renames:
        return versions
    listed = [trees.list_entries(each) for each in versions]
    moves = {old: new for old, new in renames.items() if old not in listed[0] and all(new not in own for own in listed)}
    return [
        trees.edit(version, dict.fromkeys(moved, "") | {moves[old]: entries[old] for old in moved})
        for version, entries in zip(versions, listed, strict=True)
        for moved in [moves.keys() & entries.keys()]
    ]


def _mark_conflicts(
    trees: Trees, doubtful: Mapping[str, frozenset[str]], files: str, newest: str, labels: tuple[str, str]
) -> Merged:
    """Merge each base's doubtful files again, and mark those that still conflict. The oldest base comes first."""
    conflicts: set[str] = set()
    marked = []
    for number, (base, candidates) in enumerate(doubtful.items()):
        if not (paths := candidates - conflicts):
            continue
        merged = trees.merge([base], files, newest, labels)
        files = trees.take(files, merged.tree, paths - merged.conflicts)
        found = paths & merged.conflicts
        if found and number:  # The checkout may never have had this version.
            found &= _list_at_stake(trees, base, files, newest)
        conflicts |= found
        marked.append((merged, found))
    for merged, found in marked:
        files = trees.take(files, merged.tree, found)
    return Merged(files, frozenset(conflicts), next((merged.errors for merged, found in marked if found), ""))


def _list_at_stake(trees: Trees, base: str, files: str, newest: str) -> set[str]:
    """Return the files in which a line of the session depends on which side wins the conflicts."""
    own = {line for _, line in _list_changed_lines(trees, base, newest)}
    won = trees.merge_favouring([base], files, newest, "theirs").tree
    return {path for path, line in _list_changed_lines(trees, files, won) if line in own}


def _list_changed_lines(trees: Trees, old: str, new: str) -> Iterator[tuple[str, bytes]]:
    differences = trees.compare(old, new)
    contents = trees.read_contents(entry for sides in differences.values() for entry in sides)
    for path, (before, after) in differences.items():
        yield from ((path, line) for line in count_changes(contents[before].lines, contents[after].lines))

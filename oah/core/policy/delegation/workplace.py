"""Decide which of a lead's files a child gets, and track the git tree from which each of the child's tasks starts.

In this module, an *ignored* path is a path that git ignores. A child's *change* is its diff against one of those trees.
"""

from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase

from oah.core.model.sessions.delegation import (
    Child,
    Delegated,
    SharedFiles,
    SharedTree,
    get_latest_files,
    read_delegated,
)
from oah.core.policy.sessions.path_rules import Original
from oah.core.policy.storage.snapshots import REBUILDABLE_NAMES
lazy from oah.core.model.sessions.session import Session

_NOT_COPIED = ("__pycache__", "*.pyc", ".*_cache", ".hypothesis", ".DS_Store", "worktrees", ".worktrees")
"""The ignored names that a child does not copy from its lead: caches, and directories of other checkouts."""
DISPOSABLE_NAMES = (*sorted(REBUILDABLE_NAMES), *_NOT_COPIED, "venv", "target", "*.egg-info", ".coverage")
"""Name patterns of the ignored files that a child's tools generate and that the lead does not need."""
MAX_IGNORED_BYTES = 4 * 1024**3
_MAX_IGNORED_ENTRIES = 500
_RECENT_TREES = 8
_ENVIRONMENTS = ("VIRTUAL_ENV", "CONDA_PREFIX")


def select_ignored(paths: Sequence[str], private: Sequence[str]) -> tuple[list[str], list[str]]:
    """Return two lists of a lead's ignored paths: the paths to copy to a child, and the paths to report as skipped.

    Dependency directories are copied first. A path is skipped if it is unprintable or the first list is full. Both
    lists omit the names in `_NOT_COPIED` and the paths that overlap `private`, which lists OAH's own directories in the
    lead's checkout.
    """
    wanted = [
        path
        for path in paths
        if not any(fnmatchcase(name, each) for name in path.split("/") for each in _NOT_COPIED)
        and not any(f"{path}/".startswith(f"{each}/") or each.startswith(f"{path}/") for each in private)
    ]
    wanted.sort(key=lambda path: REBUILDABLE_NAMES.isdisjoint(path.split("/")))
    copied = [path for path in wanted if path.isprintable()][:_MAX_IGNORED_ENTRIES]
    skipped = sorted(set(wanted).difference(copied))[:_MAX_IGNORED_ENTRIES]
    return copied, [path if path.isprintable() else ascii(path) for path in skipped]


def offer_files(delegated: Delegated, files: SharedFiles, base: str | None) -> Delegated:
    """Return a child's `delegated` option, updated with the lead's newer `files`.

    `base` is the git tree from which the child's stored change starts. It stays in the list of earlier trees.
    """
    previous = get_latest_files(delegated)
    replaced = SharedTree(tree=previous["tree"], blob=previous["blob"]) if previous else SharedTree(tree="", blob="")
    first, *later = [*delegated.get("earlier", []), replaced]
    older = [each for each in later[:-_RECENT_TREES] if each["tree"] == base]
    ignored = sorted({*list_copied_paths(delegated), *files.get("ignored", ())})
    return {**delegated, "latest": files, "earlier": [first, *older[-1:], *later[-_RECENT_TREES:]], "ignored": ignored}


def find_start_directory(session: Session) -> str | None:
    """Return the subdirectory in which a child's agent starts. It stays, because a conversation is tied to it."""
    delegated = read_delegated(session)
    files = delegated and delegated["files"]
    return files["directory"] or None if files and files.get("starts_in_directory") else None


def list_copied_paths(delegated: Delegated) -> list[str]:
    """Return the ignored paths that a child may have got from its lead. No snapshot contains them."""
    files = delegated["files"]
    return delegated.get("ignored") or (files.get("ignored", []) if files else [])


def find_base(child: Child, *, of_whole_change: bool = False) -> SharedTree | None:
    """Return the lead's git tree against which a child's change was made, or None if that tree is not stored.

    `of_whole_change` selects the change over all tasks instead of the change since the latest task began. A change that
    records no base, as in release 0.8.0, starts from the tree of the first task.
    """
    trees = _list_trees(child)
    change = child.whole_change if of_whole_change else child.change
    base = (change and change.base) or trees[0]["tree"]
    return next((each for each in reversed(trees) if each["tree"] == base and each["blob"]), None)


def list_reverted(child: Child) -> list[str]:
    """Return the files in which the lead had applied and then reverted the child's change, as of the latest task."""
    delegated = read_delegated(child.session)
    files = delegated and get_latest_files(delegated)
    return files.get("reverted", {}).get(child.name, []) if files else []


def is_base(child: Child, tree: object) -> bool:
    """Return whether a child's change was made against the git tree `tree`.

    None stands for the tree of the child's first task, which release 0.8.0 always used.
    """
    first = _list_trees(child)[0]["tree"]
    own = child.change.base if child.change else None
    return (own or first) == (tree or first) or (not first and find_base(child) is None)


def name_later_base(child: Child) -> str:
    """Return the tree from which a child's change starts, or an empty text if that is the tree of its first task."""
    base = child.change.base if child.change else None
    return "" if base is None or is_base(child, None) else base


def name_series(child: Child) -> str:
    """Return the name of the series of applies to which a child's change belongs.

    A worker of release 0.9.0 does not record the run at which a series began, so its tree serves as the name.
    """
    return (child.change and child.change.since_run) or name_later_base(child)


def _list_trees(child: Child) -> list[SharedTree]:
    delegated = read_delegated(child.session)
    files = delegated and get_latest_files(delegated)
    return [*(delegated.get("earlier", ()) if delegated else ()), files or SharedTree(tree="", blob="")]


def move_variables(variables: Mapping[str, str], original: Original, top: str) -> dict[str, str]:
    """Return the environment variables with paths in the user's checkout redirected to the child's copy at `top`.

    The child then uses its own tools and code. If `HOME` is inside the checkout, no variable is changed.
    """
    source, target = original.locate_in(top)
    if _is_within(variables.get("HOME", ""), source):  # The copy has only the files that git knows of.
        return dict(variables)
    return {
        name: ":".join(target + each[len(source) :] if _is_within(each, source) else each for each in value.split(":"))
        for name, value in variables.items()
    }


def list_shared_environments(variables: Mapping[str, str], original: Original) -> list[str]:
    """Return the active Python environments outside the user's checkout, of which a child has no copy."""
    source, _ = original.locate_in("/")
    return [path for name in _ENVIRONMENTS if (path := variables.get(name)) and not _is_within(path, source)]


def _is_within(path: str, directory: str) -> bool:
    return f"{path}/".startswith(f"{directory}/")

"""Decide which files of a new clone have the same bytes as those of an earlier checkout, without reading them."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

_SUBMODULE_MODE = "160000"
_RULE_FILES = frozenset({".gitattributes", ".gitmodules", ".lfsconfig"})
"""These decide how other files are checked out."""
_NAMED_BY_CONTENT = re.compile(r"\.git/(modules/.+/)?(objects/pack/pack-\w+\.(pack|idx)|lfs/objects/.+/[0-9a-f]{64})")


@dataclass(frozen=True, slots=True)
class CheckoutChanges:
    """The paths in which two commits differ. Each of `submodules` ends with a slash."""

    paths: frozenset[str] = frozenset()
    submodules: tuple[str, ...] = ()

    def keeps(self, path: str) -> bool:
        """Return whether a file that new clones of both commits have is the same in both."""
        if is_in_git(path):
            return _NAMED_BY_CONTENT.fullmatch(path) is not None
        return path not in self.paths and not path.startswith(self.submodules)

    def select_uncertain(self, paths: Iterable[str]) -> list[str]:
        """Return the paths that the commits change, and those in `.git`, which either clone may lack."""
        directories = (".git/", *self.submodules)
        return [path for path in paths if path in self.paths or path.startswith(directories)]


def summarize_changes(modes: Mapping[str, tuple[str, str]]) -> CheckoutChanges | None:
    """Take git's old and new mode of each changed path. Return None if any other file may differ too."""
    if any(path.rpartition("/")[2] in _RULE_FILES for path in modes):
        return None
    submodules = tuple(f"{path}/" for path, pair in modes.items() if _SUBMODULE_MODE in pair)
    return CheckoutChanges(frozenset(modes), submodules)


def is_in_git(path: str) -> bool:
    """Return whether a path is inside the clone's `.git`."""
    return path.startswith(".git/")

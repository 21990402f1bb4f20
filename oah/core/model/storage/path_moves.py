"""Translate recorded paths after a project or its data directory has moved."""

from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class PathMoves:
    """The new path of each moved directory, by its old path."""

    directories: Mapping[str, str]

    def apply(self, path: str) -> str:
        """Return a path's new form. A new path stays as it is, so that an interrupted repair can be repeated."""
        targets = {new: new for new in self.directories.values()} | dict(self.directories)
        for directory in sorted(targets, key=len, reverse=True):
            if f"{path}/".startswith(f"{directory}/"):
                return targets[directory] + path.removeprefix(directory)
        return path

    def find_origin(self, path: str) -> str:
        """Return the form that a path had before the move."""
        return PathMoves({new: old for old, new in self.directories.items()}).apply(path)

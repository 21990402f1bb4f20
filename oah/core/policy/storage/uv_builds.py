"""Decide whether a project that uv built during a cached setup still suits another commit.

This matters only with a host list, which may keep uv from building again. A build depends on the project's build files.
It also depends on the sources, unless the installation is editable and pure Python.
"""

import posixpath
from collections.abc import Collection, Iterable
from dataclasses import dataclass

BUILD_FILES = ("pyproject.toml", "setup.py", "setup.cfg")
"""uv builds a project again when one of these files changes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class UvBuild:
    """A project of the checkout that uv has installed.

    Attributes:
        tree: The snapshot tree that has the virtual environment.
        record: The path of uv's record of the build, in that tree.
        directory: The project's directory in the checkout. It is empty for the top.
        follows_sources: Whether the installation only points at the sources, and has no copy or compiled code.
    """

    tree: str
    record: str
    directory: str
    follows_sources: bool

    def depends_on(self, path: str) -> bool:
        """Return whether a change of a file or a submodule needs a new build."""
        if f"{self.directory}/".startswith(f"{path}/"):
            return True
        if self.follows_sources:
            return posixpath.dirname(path) == self.directory and posixpath.basename(path) in BUILD_FILES
        return not self.directory or path.startswith(f"{self.directory}/")


def find_outdating_change(builds: Collection[UvBuild], changed: Iterable[str]) -> str | None:
    """Return the first changed path that needs a new build."""
    return min((path for path in changed if any(build.depends_on(path) for build in builds)), default=None)

"""Decide how a sandbox hides the single files that an editor or a rotation of keys can replace.

Linux removes the mount that hides a file when another file is renamed over it. Such a file is therefore *sealed*: the
sandbox fixes the entries of its directory, and a new entry is invisible under any name. That is impossible where the
program must create entries itself. The file is then *exposed*, and only the file that exists at the start is hidden.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from oah.core.policy.isolation.sandbox import is_within
from oah.files.checkouts import find_top

_KERNEL_DIRECTORIES = ("/dev", "/proc")
"""Their links, such as `/dev/stdin`, cannot be replaced."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplaceableFiles:
    """The hidden files of a worker.

    Attributes:
        paths: The absolute paths as the settings name them. Their links may get new targets at any time.
        common: The resolved directories that cannot be sealed for any session.
        always_seals_files: Whether the mechanism seals every hidden file, as Landlock does. Only links can be exposed.
    """

    paths: tuple[str, ...] = ()
    common: frozenset[str] = frozenset()
    always_seals_files: bool = False

    def locate(self) -> list[str]:
        """Return the directory entries through which the files are read now: each link, and its final target."""
        entries = dict.fromkeys(entry for path in self.paths for entry in _follow(path))
        return [each for each in entries if not any(is_within(each, root) for root in _KERNEL_DIRECTORIES)]

    def is_exposed(self, entry: str, own: Iterable[Path], home: str | None = None) -> bool:
        """Return whether a program creates files beside `entry`. It does so anywhere in `own`, and in `home` itself."""
        if self.always_seals_files and not os.path.islink(entry):
            return False
        directory = os.path.dirname(entry)
        is_own = any(is_within(directory, str(each)) for each in own if each != Path("/"))
        return is_own or directory in self.common or (home is not None and directory == os.path.realpath(home))

    def find_project(self, cwd: Path) -> Path | None:
        """Return the checkout or directory that a session in `cwd` works on, if that exposes one of the files."""
        if not (entries := self.locate()):
            return None
        project = find_top(cwd) or cwd
        inside = (each for each in entries if is_within(each, str(project)))
        return project if any(self.is_exposed(each, [project]) for each in inside) else None

    def identify(self, cwd: str | None, home: str | None) -> object:
        """Return a value that changes when a file becomes readable for a running program with these directories."""
        project = self.find_project(Path(os.path.realpath(cwd))) if cwd else None
        own = [project] if project else []
        return {_identify(each, is_exposed=self.is_exposed(each, own, home)) for each in self.locate()}


def _follow(path: str) -> Iterator[str]:
    directory, name = os.path.split(path)
    yield (entry := os.path.join(os.path.realpath(directory), name))
    if os.path.islink(entry):
        yield os.path.realpath(entry)


def _identify(entry: str, *, is_exposed: bool) -> tuple[int, int] | None:
    """Identify an exposed file, or else its directory, because a seal ends when the directory itself is replaced."""
    try:
        status = os.lstat(entry if is_exposed else os.path.dirname(entry))
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns if is_exposed else 0  # A file system can reuse an inode's number at once.

"""Decide how a sandbox hides the single files that an editor or a rotation of keys can replace.

Linux removes the mount that hides a file when another file is renamed over it. Such a file is therefore *sealed*: the
sandbox fixes the entries of its directory, and a new entry is invisible under any name. That is impossible where the
program must create entries itself. The file is then *exposed*, and only the file that exists at the start is hidden.

Either way, a sandbox is outdated once such a file, or an entry beside a sealed one, has changed.
"""

import os
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from oah.adapters.agents.host.sandbox.temporary import is_covered
from oah.core.policy.isolation.sandbox import describe_change, is_hidden, is_within
from oah.files.checkouts import find_top
from oah.ports.sandbox import Confinement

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

    @contextmanager
    def watch(self, confinement: Confinement) -> Generator[Callable[[], str | None]]:
        """See `Sandbox.watch`."""
        with ExitStack() as held:
            # A file system can reuse an inode's number at once. The sandbox itself holds the other entries' inodes.
            for path in (*self.locate(), *_list_sealed_directories(confinement.rules)):
                with suppress(OSError):
                    held.callback(os.close, os.open(path, os.O_PATH | os.O_NOFOLLOW))
            before = self._identify_all(confinement)
            yield lambda: describe_change(before, self._identify_all(confinement))

    def _identify_all(self, confinement: Confinement) -> dict[str, int | str]:
        found: dict[str, int | str] = {}
        for path in self._list_watched(confinement.rules):
            if confinement.view.storage is None or not is_covered(path, confinement.view.needed):
                name = os.fsencode(path).decode(errors="backslashreplace")
                with suppress(OSError):
                    found[name] = os.readlink(path) if os.path.islink(path) else os.lstat(path).st_ino
        return found

    def _list_watched(self, rules: Mapping[str, str]) -> Iterator[str]:
        """Yield the exposed files, the sealed directories and their visible entries."""
        entries = self.locate()
        sealed = _list_sealed_directories(rules)
        for entry in entries:
            if (directory := os.path.dirname(entry)) not in sealed and not is_hidden(rules, directory):
                yield entry
        for directory in sealed:
            yield directory  # A seal ends when the directory itself is replaced.
            with suppress(OSError):
                beside = (f"{directory}/{name}" for name in os.listdir(directory))
                yield from (each for each in beside if each not in entries and not is_hidden(rules, each))


def _follow(path: str) -> Iterator[str]:
    directory, name = os.path.split(path)
    yield (entry := os.path.join(os.path.realpath(directory), name))
    if os.path.islink(entry):
        yield os.path.realpath(entry)


def _list_sealed_directories(rules: Mapping[str, str]) -> set[str]:
    return {os.path.dirname(path) for path, access in rules.items() if access == "sealed"}

"""Keep a session's own files safe while its setup runs again.

A restore that lacks files of a cached setup moves directories such as `node_modules` aside, copies the session's other
own files, and leaves a note. After the setup, both are put back, and the files that the session had deleted are deleted
again. The note is on disk, so a later attempt completes an interrupted one.

`.git` is neither copied nor put back, so the setup can change it.
"""

import json
import os
import shutil
import stat
from collections.abc import Collection, Iterator, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from oah.adapters.homes.layout import resolve_path, sidecar
from oah.adapters.homes.snapshots.scan import walk_position
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.files import trees
from oah.files.operations import is_directory


@dataclass(frozen=True, slots=True, kw_only=True)
class SetupNote:
    """The state of a directory that awaits a setup.

    Attributes:
        damage: Names the damaged blob.
        held: The directories that are moved aside.
        installed: The unchanged files of the cached setup. The new setup's versions replace them.
        lost: Those of them that were not restored.
        unsaved: The paths at or below which the snapshot lacks files that the session had.
        gaps: Pairs of paths between which the snapshot's list of files is lost.
    """

    damage: str
    held: list[str]
    installed: list[str]
    lost: list[str]
    unsaved: Sequence[str] = ()
    gaps: Sequence[tuple[str, str]] = ()

    def is_in_gap(self, path: str) -> bool:
        """Return whether the snapshot cannot tell if the session had this path."""
        position = walk_position(path)
        return any(
            walk_position(before) < position and (not after or position < walk_position(after))
            for before, after in self.gaps
        )


class PendingSetup:
    """The setup that one directory awaits, if any. The session must have no process. Methods raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._held = sidecar(directory, "held")
        self._note = self._held / "note"
        self._copies = self._held / "own"
        self._listing = self._held / "paths"

    def begin(self, staged: Path, note: SetupNote, *, shared: Collection[str], user: AgentUser) -> None:
        """Back up the session's files in the restored copy `staged`, so that they can be put back after the setup.

        That copy is about to replace the directory.

        `shared` has the unchanged files of a base, which the setup may overwrite.
        """
        self._held.mkdir(mode=0o700)
        for number, path in enumerate(note.held):
            if is_directory(str(staged), path):
                trees.move(staged / path, self._held / str(number))
        _copy_own_files(staged, self._copies, shared, user)
        self._listing.write_text(json.dumps(list(_list_paths(staged, skipped=()))), encoding="ascii")
        self._note.write_text(json.dumps(asdict(note)), encoding="ascii")

    def read_damage(self) -> str | None:
        """Return the reason for the setup, or None if the directory awaits none."""
        note = self._read()
        return None if note is None else note.damage

    def list_lost(self) -> list[str] | None:
        """Return the paths that the setup has to create, or None if the directory awaits no setup."""
        note = self._read()
        if note is None:
            return None
        prefixes = tuple(f"{path}/" for path in note.held)
        return [*note.held, *(path for path in note.lost if not path.startswith(prefixes))]

    def finish(self) -> list[str]:
        """Put the files back, and return the lost ones that the setup has not created."""
        note, root = self._read(), resolve_path(self._directory)
        if note is None:
            return []
        self._delete_recreated(note, root)
        for name in os.listdir(self._copies):
            _put_back(self._copies / name, root, name, ())
        installed = set(note.installed)
        for number, path in enumerate(note.held):
            if not os.path.lexists(held := self._held / str(number)):
                continue
            if not is_directory(str(root), os.path.dirname(path)):
                raise NotADirectoryError(f"the setup has replaced the parent of {path}")
            _put_back(held, root, path, installed)
        self.discard()
        return [path for path in note.lost if not os.path.lexists(root / path)]

    def discard(self) -> None:
        """Forget the setup. The snapshot has all files that were moved aside."""
        trees.discard(self._held)

    def _delete_recreated(self, note: SetupNote, root: Path) -> None:
        """Delete the setup's files that the session did not have. An installer's own directories stay as they are."""
        known = {*json.loads(self._listing.read_text(encoding="ascii")), *note.lost}
        for path in _list_paths(root, skipped={*note.held, *note.unsaved}):
            if path not in known and not note.is_in_gap(path):
                _delete(root / path)

    def _read(self) -> SetupNote | None:
        try:
            return SetupNote(**json.loads(self._note.read_text(encoding="ascii")))
        except FileNotFoundError:
            return None


def _list_paths(root: Path, *, skipped: Collection[str]) -> Iterator[str]:
    """Yield each path before those below it, so the caller may delete it. Git's files at the top are left out."""
    for directory, directories, files in os.walk(root):
        parent = Path(directory).relative_to(root)
        paths = {name: str(parent / name) for name in (*directories, *files)}
        listed = {name for name, path in paths.items() if path not in skipped and not path.startswith(".git")}
        directories[:] = listed.intersection(directories)
        yield from map(paths.__getitem__, listed)


def _copy_own_files(root: Path, target: Path, shared: Collection[str], user: AgentUser) -> None:
    """Copy a directory without `.git` and the shared files. Hard links would not survive a write in place."""

    def list_ignored(directory: str, names: list[str]) -> list[str]:
        parent = Path(directory).relative_to(root)
        return [name for name in names if (path := str(parent / name)) == ".git" or path in shared]

    shutil.copytree(root, target, symlinks=True, ignore=list_ignored)
    target.chmod(0o700)
    for directory, directories, files in os.walk(target):
        for name in (*directories, *files):
            user.give_link(os.path.join(directory, name))


def _put_back(source: Path, root: Path, path: str, installed: Collection[str]) -> None:
    """Merge an entry into a directory. It replaces the new setup's entry unless it came from the cached setup."""
    target = root / path
    if not os.path.lexists(target):
        trees.move(source, target)
    elif stat.S_ISDIR(source.lstat().st_mode) and stat.S_ISDIR(target.lstat().st_mode):
        for name in os.listdir(source):
            _put_back(source / name, root, f"{path}/{name}", installed)
    elif path not in installed:
        _delete(target)
        trees.move(source, target)


def _delete(path: Path) -> None:
    """Free the name of a file or a directory, even if a setup has put another user's files there."""
    trees.discard(path)
    trees.remove(path)

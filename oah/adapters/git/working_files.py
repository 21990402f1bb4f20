"""Read a checkout's files into a tree, and write a tree back as one step that can be undone."""

import posixpath
import stat
from collections.abc import Collection, Iterable, Sequence
from functools import cached_property

from oah.adapters.git.trees import SUBMODULE, Merged, Trees, join_paths
from oah.errors import Conflict
from oah.files import journal

_ATTRIBUTES = ".gitattributes"


class WorkingFiles:
    """Some files of a working tree, as they were when they were read. Methods raise OahError or OSError.

    Only the files that a merge can affect are read. They are read whatever the index says about them, and also if git
    ignores them.

    Attributes:
        tree: The tree that was given at first, with the working tree's version of each file that has been read.
        renames: The current name of each missing file that was found under another one.
    """

    def __init__(self, trees: Trees, tree: str) -> None:
        self._trees = trees
        self._shell = trees.shell
        self._stamps: dict[str, journal.Stamp] = {}
        self._entries: tuple[str, dict[str, str]] = ("", {})
        self.tree = tree
        self.renames: dict[str, str] = {}

    def read(self, paths: Iterable[str]) -> bool:
        """Read more files, and return whether that has changed `tree`."""
        wanted = set(paths)
        wanted.update(posixpath.join(parent, _ATTRIBUTES) for path in [*wanted] for parent in _list_parents(path))
        if not (new := sorted(wanted.difference(self._stamps))):
            return False
        found = self._shell.operate(journal.inspect, self._shell.top, new)
        found = {path: stamp for path, stamp in found.items() if path not in self._stamps}
        self._stamps |= found
        present = [path for path, stamp in found.items() if _has_content(stamp)]
        others = {path: self._fileless.get(path, "") for path, stamp in found.items() if not _has_content(stamp)}
        previous = self.tree
        self.tree = self._trees.add_files(self._trees.edit(self.tree, others), present)
        return self.tree != previous

    def follow_renames(self, paths: Collection[str], originals: Sequence[str]) -> None:
        """Look for those `paths` that are missing under other names. `originals` are the trees that have them."""
        self.read(paths)
        if missing := {path for path in paths if not (self.exists(path) or path in self._fileless)}:
            fields = self._trees.list_paths("list_renames", *dict.fromkeys(originals))
            pairs = zip(fields[1::3], fields[2::3], strict=True)
            self.renames |= {old: new for old, new in pairs if old in missing}
            self.read(self.renames.values())

    def exists(self, path: str) -> bool:
        """Return whether a path that has been read is a file, a link or a nested repository."""
        return _has_content(self._stamps[path])

    def get_entry(self, path: str) -> str:
        """Return the mode and the object ID of a file that has been read, or an empty text if it is missing."""
        if self._entries[0] != self.tree:
            self._entries = (self.tree, self._trees.list_entries(self.tree))
        return self._entries[1].get(path, "")

    def list_unwritable(self, tree: str) -> set[str]:
        """Return the differences from a tree that only git's index could hold.

        These are submodules with the files in their place, and deletions outside a sparse checkout.
        """
        changes = self._trees.compare(self.tree, tree)
        submodules = tuple(f"{path}/" for path, sides in changes.items() if SUBMODULE in (sides[0][:7], sides[1][:7]))
        nested = tuple(f"{path}/" for path, stamp in self._stamps.items() if _is_repository(stamp))
        return {
            path
            for path, (_, new) in changes.items()
            if f"{path}/".startswith((*submodules, *nested)) or not (new or self.exists(path))
        }

    def is_skipped(self, path: str) -> bool:
        """Return whether a path that has been read is missing because of a sparse checkout."""
        return not self._stamps[path] and not self._fileless.get(path, SUBMODULE).startswith(SUBMODULE)

    def is_free(self, path: str) -> bool:
        """Read a path, and return whether nothing is there."""
        self.read([path])
        return not self._stamps[path]

    def merge(self, bases: Sequence[str], theirs: str, labels: tuple[str, str]) -> Merged:
        """Return the merge of a tree into these files, after reading each file that it affects."""
        self.read(path for base in bases for path in self._trees.compare(base, theirs))
        while True:
            merged = self._trees.merge(bases, self.tree, theirs, labels)
            # A merge can make up a name, such as that of a file which a directory displaces.
            if not self.read({*self._trees.compare(self.tree, merged.tree), *merged.conflicts}):
                return merged

    def omit(self, tree: str, paths: Collection[str]) -> str:
        """Return a tree in which some paths are as in these files."""
        changes = self._trees.compare(self.tree, tree)
        return self._trees.edit(tree, {path: changes[path][0] for path in paths if path in changes})

    def list_filtered(self, tree: str) -> list[str]:
        """Return the files that a tree would replace, and that git cannot reproduce because of a filter."""
        paths = [path for path in self._trees.compare(self.tree, tree) if self.exists(path)]
        filtered = self._trees.list_paths("list_filtered", "", stdin=join_paths(paths)) if paths else []
        lfs = self._trees.list_paths("list_filtered", "lfs$", stdin=join_paths(filtered)) if filtered else []
        if not (filtered := sorted(set(filtered).difference(lfs))):
            return []
        directory = f"{self._shell.scratch}.old"
        self._shell.call("render_files", self.tree, directory, "", stdin=join_paths(filtered))
        return self._shell.operate(journal.list_different, self._shell.top, directory, filtered)

    def write(self, tree: str, directory: str, name: str, note: bytes) -> None:
        """Make the files equal to a tree, and record that as the entry `name` of the journal in `directory`.

        Raises Conflict, whose message says whether any file has changed.
        """
        changes = self._trees.compare(self.tree, tree)
        written = {path: old[:6] != new[:6] for path, (old, new) in changes.items() if new}
        source = f"{self._shell.scratch}.new"
        if written:
            has_new_rules = any(posixpath.basename(path) == _ATTRIBUTES for path in changes)
            self._shell.call("render_files", tree, source, "yes" if has_new_rules else "", stdin=join_paths(written))
        stamps = {path: self._stamps[path] for path in changes}
        try:
            self._shell.operate(journal.replace, self._shell.top, directory, name, note, source, stamps, written)
        except OSError as error:
            reason = describe_failure(error)
            edited = recover(self._trees, directory, cause=reason)
            # A sandbox can be lost after the last write.
            if self._shell.operate(journal.read_notes, directory, name.partition("-")[2])[0].get(name) != note:
                raise WriteFailed(f"{reason}; {edited or 'no file was changed'}") from error

    @cached_property
    def _fileless(self) -> dict[str, str]:
        rows = (each.partition("\t") for each in self._trees.list_paths("list_fileless"))
        return {path: fields.rpartition(" ")[0] for fields, _, path in rows}


class WriteFailed(Conflict):
    """The files could not be written or restored. The message says in which state they are."""


def recover(trees: Trees, directory: str, *, cause: str = "an earlier apply was interrupted") -> str:
    """Roll back an interrupted write, and describe the files that keep a newer edit, if any. Raises WriteFailed."""
    try:
        edited, copies = trees.shell.operate(journal.recover, trees.shell.top, directory)
    except OSError as error:
        raise WriteFailed(
            f"{cause}; some files are not restored yet: {describe_failure(error)}",
            hint=f"remove the cause, and apply again to restore them; their copies are in {directory}/pending",
        ) from error
    if not edited:
        return ""
    return f"the files were restored, except for newer edits in {', '.join(edited)}, whose copies are in {copies}"


def describe_failure(error: OSError) -> str:
    """Describe an error of the journal, with its file if it has one."""
    reason = error.strerror or str(error)
    return f"cannot write {error.filename}: {reason}" if error.filename else reason


def _list_parents(path: str) -> list[str]:
    parts = path.split("/")
    return ["/".join(parts[:depth]) for depth in range(len(parts))]


def _is_repository(stamp: journal.Stamp) -> bool:
    return bool(stamp) and stat.S_ISDIR(stamp[0]) and bool(stamp[1])


def _has_content(stamp: journal.Stamp) -> bool:
    return bool(stamp) and (not stat.S_ISDIR(stamp[0]) or _is_repository(stamp))

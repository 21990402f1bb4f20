"""Remove a directory without losing the files that no snapshot contains."""

import contextlib
import os
import stat
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from oah.adapters.homes.layout import sidecar
from oah.adapters.homes.snapshots.format import Chunk, Node, Tree, hash_chunk
from oah.adapters.homes.snapshots.index import NO_SIGNATURE, index_path, read_index, signature
from oah.adapters.homes.snapshots.scan import Entry, TreeRules, TreeTooLarge, is_git_lock, read_chunks, walk
from oah.adapters.homes.snapshots.store import SnapshotStore
from oah.files import presence, trees


class SavedFiles:
    """Compares a directory with the files that were last saved from it or restored to it.

    Those files are listed in the directory's local index. For files that the index lacks, the manifest of `tree` is
    used. Methods raise OSError, SnapshotDamaged or Unavailable.
    """

    def __init__(self, store: SnapshotStore, directory: Path, rules: TreeRules, tree: Tree | None = None) -> None:
        self._store, self._directory, self._rules = store, directory, rules
        self._rows = {Node.decode(row[1]).path: row for row in read_index(index_path(directory))}
        for line in () if tree is None else store.read_manifest(tree):
            self._rows.setdefault(Node.decode(line).path, (NO_SIGNATURE, line))

    def is_complete(self) -> bool:
        """Return whether every file in the directory is saved or excluded."""
        try:
            return all(map(self._is_saved, self._walk(self._directory)))
        except TreeTooLarge:
            return False

    def remove(self) -> Path | None:
        """Remove the directory. Move any unsaved files to a separate directory, and return its path or else None."""
        if not presence.is_directory(self._directory):
            return None
        if self.is_complete():
            index_path(self._directory).unlink(missing_ok=True)
            trees.discard(self._directory)
            return None
        parent = sidecar(self._directory, "kept")
        parent.mkdir(mode=0o700, exist_ok=True)
        kept = Path(tempfile.mkdtemp(prefix=time.strftime("%Y%m%dT%H%M%SZ-", time.gmtime()), dir=parent))
        index_path(self._directory).unlink(missing_ok=True)
        trees.move(self._directory, kept)
        with contextlib.suppress(TreeTooLarge):
            self._delete_saved_files(kept)
        return kept

    def _delete_saved_files(self, root: Path) -> None:
        for entry in filter(self._is_saved, self._walk(root)):
            if entry.skipped or not stat.S_ISDIR(entry.status.st_mode):
                with contextlib.suppress(OSError):
                    trees.remove(entry.name, dir_fd=entry.parent)
        for _, names, _, parent in os.fwalk(root, topdown=False):
            for name in names:
                with contextlib.suppress(OSError):
                    trees.remove_if_empty(name, dir_fd=parent)

    def _walk(self, root: Path) -> Iterator[Entry]:
        return walk(root, names=self._rules.exclude, paths=self._rules.ignore)

    def _is_saved(self, entry: Entry) -> bool:
        if entry.skipped or is_git_lock(entry) or stat.S_ISDIR(entry.status.st_mode):
            return not entry.denied
        if entry.path not in self._rows:
            return False
        entry_signature, line = self._rows[entry.path]
        node = Node.decode(line)
        unchanged = entry_signature == signature(entry.path, entry.status)
        return self._store.has_own_packs(node.packs) and (unchanged or _has_content(entry, node))


def _has_content(entry: Entry, node: Node) -> bool:
    try:
        if stat.S_ISLNK(node.mode):
            return os.readlink(entry.name, dir_fd=entry.parent) == node.target
        digests = [Chunk.decode(each).digest for each in node.chunks]
        return entry.status.st_size == node.size and list(map(hash_chunk, read_chunks(entry))) == digests
    except OSError:
        return False

"""Save the files that a command wrote to a directory, and add them to another directory.

The setup cache uses this to copy the result of a repository's setup from one session to another. The caller must ensure
that neither session has a running process. Symbolic links are never followed, because a link in a repository can point
anywhere.
"""

import contextlib
import mmap
import os
import re
import stat
from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from pathlib import Path

from oah.adapters.homes.layout import staging
from oah.adapters.homes.snapshots.format import SnapshotDamaged, Tree
from oah.adapters.homes.snapshots.index import IndexWriter, signature
from oah.adapters.homes.snapshots.reader import TreeReader
from oah.adapters.homes.snapshots.scan import Entry, TreeRules, TreeTooLarge, read_chunks, walk
from oah.adapters.homes.snapshots.store import PackStore, SnapshotStore
from oah.adapters.homes.snapshots.stored_index import Signer, read_unsigned_parts, write_index
from oah.adapters.homes.snapshots.writer import save_tree
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.core.policy.storage.setup_cache import list_untouched
from oah.files import trees
from oah.ports.spare_directories import Proceed


def list_signatures(root: Path, skipped: Collection[str]) -> dict[str, str]:
    """Map each path below `root` to a signature that changes with the entry. Raises TreeTooLarge or OSError."""
    return {entry.path: signature(entry.path, entry.status) for entry in walk(root, paths=skipped) if not entry.skipped}


class OverlayWriter:
    """Saves part of a directory as a snapshot tree. Raises the errors of `save_tree`.

    `paths` lists all entries of the directory. Only those in `written` are saved, with their parent directories.
    """

    def __init__(self, root: Path, rules: TreeRules, paths: Collection[str], written: Collection[str]) -> None:
        self._root = root
        self._rules = replace(rules, ignore=(*rules.ignore, *list_untouched(paths, written)))
        self.mentions: list[str] = []
        """The files and links that contain a string passed to `read`. A restore rewrites them with `relocate`."""
        self.current = ""
        """The path of the entry whose content `read` is yielding, for error messages."""

    def read(self, texts: Collection[bytes]) -> Iterator[bytes]:
        """Yield the content of the files and the targets of the links to be saved.

        Each entry that contains one of `texts` is added to `mentions`.
        """
        overlap = max(map(len, texts))
        for entry in walk(self._root, paths=frozenset(self._rules.ignore)):
            self.current, window, found = entry.path, b"", False
            for data in _read_content(entry):
                window = window[-overlap:] + data
                found = found or any(text in window for text in texts)
                yield data
            if found:
                self.mentions.append(entry.path)

    def save(self, store: PackStore) -> Tree:
        """Upload the files as a snapshot tree. Raises TreeTooLarge or PermissionError if any would be left out."""
        with staging(self._root) as scratch, contextlib.closing(IndexWriter(scratch / "unused")) as index:
            tree = save_tree(store, self._root, self._rules, previous=None, generation=1, index=index)
        if tree.dropped:
            raise TreeTooLarge(f"it is larger than {self._rules.setting} ({self._rules.limit})")
        if tree.unreadable:
            raise PermissionError(f"{tree.unreadable[0]} cannot be read")
        return tree


def _read_content(entry: Entry) -> Iterator[bytes]:
    if entry.skipped:
        return
    if stat.S_ISLNK(entry.status.st_mode):
        yield os.fsencode(os.readlink(entry.name, dir_fd=entry.parent))
    elif stat.S_ISREG(entry.status.st_mode):
        yield from read_chunks(entry)


def locate_root(scratch: Path) -> Path:
    """Return the root of the tree that `unpack` writes below a directory."""
    return scratch / "tree"


def unpack(
    store: SnapshotStore, tree: Tree, scratch: Path, user: AgentUser, *, mentions: Collection[str], proceed: Proceed
) -> None:
    """Restore a tree below the private directory `scratch`. Raises the errors of `TreeReader`.

    A tree that builds on a shared base also gets an index. `mentions` lists the files that contain the saving session's
    paths. The index does not cover them, because `relocate` is going to change them.
    """
    root = locate_root(scratch)
    root.mkdir()
    TreeReader(store, root, user, None).restore(tree, proceed)
    if not tree.has_base:
        return
    signer = Signer(directory=root, has_stored_content=lambda path: path not in mentions)
    parts = []
    for part in read_unsigned_parts(store, list(tree.manifest)):
        proceed()
        parts.append(signer.sign(part))
    write_index(root, parts)


def relocate(root: Path, paths: Collection[str], moves: Mapping[bytes, bytes], user: AgentUser) -> None:
    """Rewrite the saving session's paths in the given files and link targets, so that they fit this session.

    `moves` maps each old byte string to a new one of the same length. No offset in a file changes, so this also works
    in compiled programs.
    """
    pattern = re.compile(b"|".join(map(re.escape, sorted(moves, key=len, reverse=True))))
    for path in (root / each for each in paths):
        if path.parent.resolve() != path.parent or not path.parent.is_relative_to(root):
            raise SnapshotDamaged(f"the path {path} leads out of the snapshot")
        status = path.lstat()
        if stat.S_ISLNK(status.st_mode):
            trees.relink(path, pattern.sub(lambda found: moves[found[0]], os.readlink(bytes(path))))
            user.give_link(str(path))
            continue
        with trees.open_for_update(path) as file, mmap.mmap(file, 0) as content:
            for start, end in [found.span() for found in pattern.finditer(content)]:
                content[start:end] = moves[content[start:end]]
        os.utime(path, ns=(status.st_mtime_ns, status.st_mtime_ns))


def plan_moves(source: Path, target: Path, replaceable: Collection[str], prefix: str = "") -> list[tuple[Path, Path]]:
    """Return the renames that merge `source` into `target`.

    Raises FileExistsError for a path that exists in both, unless it is a directory in both or is in `replaceable`.
    """
    moves = []
    for name in os.listdir(source):
        pair = (source / name, target / name)
        if all(not each.is_symlink() and each.is_dir() for each in pair):
            moves += plan_moves(*pair, replaceable, f"{prefix}{name}/")
        elif prefix + name in replaceable or not os.path.lexists(pair[1]):
            moves.append(pair)
        else:
            raise FileExistsError(f"the checkout already has {prefix}{name}")
    return moves

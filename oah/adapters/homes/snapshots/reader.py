"""Restore a tree into an empty private directory. Each pack is downloaded once, and each chunk is verified."""

import os
import stat
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Protocol

from oah.adapters.homes.snapshots.format import CHECKOUT_TIME, Chunk, Node, SnapshotDamaged, Tree
from oah.adapters.homes.snapshots.index import NO_SIGNATURE, IndexWriter, signature
from oah.adapters.homes.workdir.agent_user import AgentUser

_DOWNLOAD_THREADS = 2
_CREATE = os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW


class TreeSource(Protocol):
    """The methods of `PackStore` that a restore needs."""

    def read_manifest(self, tree: Tree) -> Iterable[str]:
        """Yield a tree's manifest lines, each directory before its entries."""

    def read_pack(self, name: str) -> bytes:
        """Return an uncompressed pack."""

    def extract(self, pack: bytes, chunk: Chunk) -> bytes:
        """Return a verified chunk of an uncompressed pack."""


class TreeReader:
    """Writes one tree below `root`, makes `user` the owner of its entries and adds them to any `index`."""

    def __init__(self, store: TreeSource, root: Path, user: AgentUser, index: IndexWriter | None) -> None:
        self._store, self._root, self._user, self._index = store, f"{root}/", user, index
        self._files: dict[str, list[str]] = defaultdict(list)
        """For each pack, the manifest lines of the files that have a chunk in it."""
        self._remaining: list[str] = []
        """Lines to finish last: directories, links, and files that are not in exactly one pack."""
        self._checkout_ns = 0

    def restore(self, tree: Tree, before_pack: Callable[[], None] = lambda: None) -> None:
        """Write the tree. Raises SnapshotDamaged, OSError or Unavailable."""
        self._checkout_ns = tree.checkout_ns or 0
        self._create_directories(tree)
        for name, pack in self._download(list(self._files)):
            before_pack()
            for line in self._files.pop(name):
                self._write_file(line, name, pack)
        # Reverse order sets a directory's mode after its entries are finished, because it may be read-only.
        for line in reversed(self._remaining):
            self._finish_entry(line)

    def _create_directories(self, tree: Tree) -> None:
        directories = {""}
        for line in self._store.read_manifest(tree):
            node = Node.decode(line)
            parent, _, name = node.path.rpartition("/")
            if parent not in directories or name in ("", ".", ".."):
                raise SnapshotDamaged(f"the path {node.path!r} leads out of the snapshot")
            if stat.S_ISDIR(node.mode):
                os.mkdir(self._root + node.path, 0o700)
                directories.add(node.path)
            packs = node.packs
            for pack in packs:
                self._files[pack].append(line)
            if len(packs) != 1:
                self._remaining.append(line)

    def _download(self, names: Iterable[str]) -> Iterator[tuple[str, bytes]]:
        downloads: deque[Future[tuple[str, bytes]]] = deque()
        with ThreadPoolExecutor(_DOWNLOAD_THREADS, "snapshot") as pool:
            for name in names:
                downloads.append(pool.submit(lambda each: (each, self._store.read_pack(each)), name))
                if len(downloads) > _DOWNLOAD_THREADS:
                    yield downloads.popleft().result()
            while downloads:
                yield downloads.popleft().result()

    def _write_file(self, line: str, pack_name: str, pack: bytes) -> None:
        node = Node.decode(line)
        file = os.open(self._root + node.path, _CREATE, 0o600)
        try:
            end = 0
            for chunk in map(Chunk.decode, node.chunks):
                end += chunk.size
                data = self._store.extract(pack, chunk) if chunk.pack == pack_name else b""
                while data:
                    data = data[os.pwrite(file, data, end - len(data)) :]
            if len(node.packs) == 1:
                self._set_attributes(file, node, line)
        finally:
            os.close(file)

    def _finish_entry(self, line: str) -> None:
        node = Node.decode(line)
        path = self._root + node.path
        if stat.S_ISLNK(node.mode):
            os.symlink(node.target, path)
            self._user.give_link(path)
            if self._index is not None:
                self._index.add(NO_SIGNATURE, line)
            return
        file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW if stat.S_ISDIR(node.mode) else _CREATE, 0o600)
        try:
            self._set_attributes(file, node, line)
        finally:
            os.close(file)

    def _set_attributes(self, file: int, node: Node, line: str) -> None:
        os.fchmod(file, node.mode & 0o777)
        if stat.S_ISREG(node.mode):
            mtime_ns = self._checkout_ns if node.mtime_ns == CHECKOUT_TIME else node.mtime_ns
            os.utime(file, ns=(mtime_ns, mtime_ns))
        self._user.give(file)
        if self._index is not None:
            self._index.add(signature(node.path, os.fstat(file)), line)

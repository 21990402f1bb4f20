"""Find the content of damaged packs on this host's disk, or in a new clone.

Agents can edit their clones, so a chunk is identified only by its hash. Each substitute is presented as a pack with one
chunk. No later save refers to such a pack, because no tree names it.
"""

import contextlib
import os
import stat
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

from oah.adapters.homes.snapshots.format import CHECKOUT_TIME, Chunk, Node, hash_chunk
from oah.adapters.homes.snapshots.index import index_path, parse_rows, read_index, read_parts
from oah.adapters.homes.snapshots.scan import Entry, ParentOpener, TreeRules, read_chunks, walk
from oah.core.policy.storage import shared_bases

_PACK_PREFIX = f"{shared_bases.ROOT}-/substitutes/"


class Substitutes:
    """Chunks in private files below `scratch`. Methods raise OSError."""

    def __init__(self, scratch: Path) -> None:
        self._spool = scratch / "spool"
        self._chunks: dict[str, Chunk] = {}
        self._locations: dict[str, tuple[Path, int, int]] = {}

    def find(self, digest: str) -> Chunk | None:
        """Return the substitute for a chunk."""
        return self._chunks.get(digest)

    def read_pack(self, name: str) -> bytes | None:
        """Return a substitute's pack, or None if the name is that of a stored pack."""
        if name not in self._locations:
            return None
        path, offset, size = self._locations[name]
        with path.open("rb") as file:
            return os.pread(file.fileno(), size, offset)

    def search_neighbours(self, directory: Path, digests: Collection[str]) -> None:
        """Copy chunks from a directory and those beside it, at the places where their indexes last had them."""
        wanted = {digest for digest in digests if digest not in self._chunks}
        for neighbour in _list_neighbours(directory):
            if not wanted:
                return
            for node in _read_indexed_nodes(neighbour):
                if not wanted.isdisjoint(Chunk.decode(each).digest for each in node.chunks):
                    self._copy_chunks(neighbour, node.path, wanted)

    def add_clone(self, top: Path, rules: TreeRules) -> list[Node]:
        """Add all chunks of a private clone, and return its entries in the order of a manifest."""
        entries = walk(top, names=rules.exclude, paths=rules.ignore)
        return [self._add_entry(top, entry) for entry in entries if not entry.skipped]

    def _add_entry(self, top: Path, entry: Entry) -> Node:
        mode = entry.status.st_mode
        if not stat.S_ISREG(mode):
            return Node(entry.path, mode, 0, [], os.readlink(top / entry.path) if stat.S_ISLNK(mode) else "")
        references, offset = [], 0
        for data in read_chunks(entry):
            references.append(self._add(hash_chunk(data), top / entry.path, offset, len(data)).encode())
            offset += len(data)
        return Node(entry.path, mode, CHECKOUT_TIME, references, "")

    def _copy_chunks(self, root: Path, path: str, wanted: set[str]) -> None:
        with self._spool.open("ab") as spool:
            for data in _read_untrusted(root, path):
                if (digest := hash_chunk(data)) in wanted:
                    self._add(digest, self._spool, spool.tell(), len(data))
                    spool.write(data)
                    wanted.remove(digest)

    def _add(self, digest: str, path: Path, offset: int, size: int) -> Chunk:
        if digest not in self._chunks:
            name = f"{_PACK_PREFIX}{len(self._chunks)}"
            self._chunks[digest] = Chunk(digest, name, 0, size)
            self._locations[name] = (path, offset, size)
        return self._chunks[digest]


def find_indexed_parts(directory: Path, references: Iterable[str]) -> dict[str, list[Node]]:
    """Search the indexes of a directory and its siblings for the manifest parts with these chunk references.

    Returns the entries of each part that was found and matches its hash, by reference.
    """
    wanted, found = set(references), {}
    for neighbour in _list_neighbours(directory):
        if not wanted:
            break
        parts = {}
        with contextlib.suppress(OSError):
            parts = read_parts(index_path(neighbour))
        for part in parts.values():
            if part.reference in wanted:
                lines = [line for _, line in parse_rows(part.rows.splitlines(keepends=True))]
                if hash_chunk("\n".join(lines).encode()) == Chunk.decode(part.reference).digest:
                    found[part.reference] = list(map(Node.decode, lines))
                    wanted.remove(part.reference)
    return found


def _list_neighbours(directory: Path) -> list[Path]:
    others = (index.with_name(index.stem[1:]) for index in directory.parent.glob(index_path(Path("*")).name))
    return list(dict.fromkeys((directory, *others)))


def _read_indexed_nodes(directory: Path) -> Iterator[Node]:
    """Yield the entries of an index up to any damage. Another session's fault must not stop this restore."""
    with contextlib.suppress(OSError, ValueError, TypeError):
        for _, line in read_index(index_path(directory)):
            yield Node.decode(line)


def _read_untrusted(root: Path, path: str) -> Iterator[bytes]:
    """Yield the chunks of a file that an agent may be changing. No link is followed."""
    with contextlib.suppress(OSError), contextlib.closing(ParentOpener(root)) as parents:
        entry = parents.reopen(Entry(path, path.rpartition("/")[2], -1, root.stat()))
        yield from read_chunks(entry._replace(status=os.stat(entry.name, dir_fd=entry.parent, follow_symlinks=False)))

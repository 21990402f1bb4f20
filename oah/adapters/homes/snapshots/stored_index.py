"""Index files that are known to have the content of a stored tree, so that a save does not read them.

No process of the session may have run in the directory yet. A save uses the index only as far as it may refer to the
tree's packs, so an index never makes a snapshot depend on a base that it has not pinned.
"""

import contextlib
import os
import stat
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from oah.adapters.homes.snapshots.format import CHECKOUT_TIME, Node
from oah.adapters.homes.snapshots.index import (
    NO_SIGNATURE,
    IndexPart,
    IndexWriter,
    could_hide_write,
    index_path,
    name_part,
    parse_rows,
    read_parts,
    set_checkout_time,
    sign_part,
    signature,
)
from oah.adapters.homes.snapshots.scan import Entry
from oah.adapters.homes.snapshots.store import PackStore
from oah.adapters.homes.snapshots.writer import weigh


def read_unsigned_parts(store: PackStore, references: Sequence[str]) -> Iterator[IndexPart]:
    """Yield parts of a stored manifest as index rows that have no file signatures yet.

    Raises SnapshotDamaged or Unavailable.
    """
    for reference, data in zip(references, store.read_chunks(references), strict=True):
        lines = data.decode().splitlines()
        rows = "".join(f"{NO_SIGNATURE} {line}\n" for line in lines)
        yield IndexPart(name_part(Node.decode_path(lines[-1])), NO_SIGNATURE, 0, reference, rows)


@dataclass(frozen=True, slots=True, kw_only=True)
class Signer:
    """Matches a directory's files with manifest lines.

    Attributes:
        has_stored_content: Returns whether the file at a path is known to have the bytes that its line names.
        listing: Entries of the directory by path, if the caller has just walked it.
        signed: The paths that `sign` has matched.
    """

    directory: Path
    has_stored_content: Callable[[str], bool]
    checkout_ns: int | None = None
    listing: Mapping[str, Entry] = field(default_factory=dict)
    signed: set[str] = field(default_factory=set)

    def sign(self, part: IndexPart) -> IndexPart:
        """Return the part with a signature for each entry that the directory has unchanged."""
        lines = [line for _, line in parse_rows(part.rows.splitlines(keepends=True))]
        found = [self._find(Node.decode(line)) for line in lines]
        signatures = (NO_SIGNATURE if entry is None else signature(entry.path, entry.status) for entry in found)
        rows = "".join(f"{each} {line}\n" for each, line in zip(signatures, lines, strict=True))
        entries = [entry for entry in found if entry is not None]
        self.signed.update(entry.path for entry in entries)
        part_signature = sign_part(entries, self.checkout_ns) if len(entries) == len(lines) else NO_SIGNATURE
        return IndexPart(part.name, part_signature, sum(map(weigh, entries)), part.reference, rows)

    def _find(self, node: Node) -> Entry | None:
        path = f"{self.directory}/{node.path}"
        try:
            entry = self.listing.get(node.path) or Entry(node.path, "", -1, os.lstat(path))
            status = entry.status
            if status.st_mode != node.mode or (stat.S_ISLNK(node.mode) and os.readlink(path) != node.target):
                return None
        except OSError:
            return None
        if not stat.S_ISDIR(node.mode) and not self.has_stored_content(node.path):
            return None
        if stat.S_ISREG(node.mode):
            mtime_ns = self.checkout_ns if node.mtime_ns == CHECKOUT_TIME else node.mtime_ns
            if (status.st_size, status.st_mtime_ns) != (node.size, mtime_ns) or could_hide_write(status):
                return None
        return entry


def write_index(directory: Path, parts: Iterable[IndexPart]) -> None:
    """Replace a directory's index. Of several parts with one name, a save can reuse only the first as a whole."""
    names: set[str] = set()
    with contextlib.closing(IndexWriter(directory)) as index:
        for number, part in enumerate(parts):
            index.add_part(part._replace(name=f"{part.name}+{number}") if part.name in names else part)
            names.add(part.name)
        index.commit()


def merge_index(source: Path, directory: Path, checkout_ns: int | None) -> None:
    """Add the index of `source` to that of the directory into which its files have moved. Never raises."""
    with contextlib.suppress(OSError):
        added = [set_checkout_time(part, checkout_ns) for part in read_parts(index_path(source)).values()]
        write_index(directory, [*read_parts(index_path(directory)).values(), *added])

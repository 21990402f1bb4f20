"""A local copy of a directory's last manifest, with a signature per entry, so that unchanged files are not read.

A *row* holds a signature and a manifest line. A save puts a header before the rows of each part of the manifest. It has
one signature for the whole part, so the next save copies an unchanged part without parsing it. Earlier releases skip
the headers.
"""

import contextlib
import hashlib
import marshal
import os
import stat
import time
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import IO, NamedTuple

from oah.adapters.homes.layout import sidecar
from oah.adapters.homes.snapshots.scan import GIT_OBJECTS, Entry

NO_SIGNATURE = "-"
LAST_PART = "last"
_ENTRIES_PER_PART = 256
_SECOND_NS = 10**9
_CLOCK_TICK_NS = 20 * 10**6


def signature(path: str, status: os.stat_result) -> str:
    """Return a value that changes whenever the entry does."""
    content = (
        "" if stat.S_ISDIR(status.st_mode) else (status.st_size, status.st_ino, status.st_ctime_ns, status.st_mtime_ns)
    )
    return hashlib.blake2s(os.fsencode(f"{status.st_mode} {content} {path}"), digest_size=12).hexdigest()


def name_part(last_path: str) -> str:
    """Return the name of the manifest part that ends at `last_path`, or `LAST_PART` if the path is not a boundary.

    The path's hash decides whether it is a boundary between parts, so adding or changing a file affects only its own
    part. Git's `objects` directory is also a boundary, because the refs must be read before the objects are listed.
    """
    checksum = zlib.crc32(last_path.encode("utf-8", "surrogateescape"))
    if checksum % _ENTRIES_PER_PART == 0:
        return str(checksum)
    is_objects = last_path.endswith(GIT_OBJECTS) and last_path.rpartition("/")[2] == GIT_OBJECTS
    return str(checksum) if is_objects else LAST_PART


def sign_part(entries: Iterable[Entry], checkout_ns: int | None) -> str:
    """Return a value that changes whenever one of the entries does, or the timestamp of their tree's checkout."""
    facts = [
        (path, status.st_mode, denied)
        if stat.S_ISDIR(status.st_mode)
        else (path, status.st_mode, status.st_size, status.st_ino, status.st_ctime_ns, status.st_mtime_ns)
        for path, _, _, status, _, denied in entries
    ]
    digest = hashlib.sha256(marshal.dumps(facts, 2)).hexdigest()[:32]  # Later formats depend on reference counts.
    return f"{digest}-{checkout_ns}"


def set_checkout_time(part: IndexPart, checkout_ns: int | None) -> IndexPart:
    """Return the part with `checkout_ns` as the checkout timestamp in its signature.

    This lets a part that has no checked-out files be reused in a tree that has a checkout.
    """
    if part.signature == NO_SIGNATURE:
        return part
    return part._replace(signature=f"{part.signature.partition('-')[0]}-{checkout_ns}")


def is_recent(status: os.stat_result) -> bool:
    """Return whether a file could change again without getting a new timestamp."""
    resolution = _CLOCK_TICK_NS if status.st_ctime_ns % _SECOND_NS else 2 * _SECOND_NS
    return time.time_ns() - status.st_ctime_ns < resolution


def could_hide_write(status: os.stat_result) -> bool:
    """Return whether a program that starts later could write a file without changing its coarse timestamps."""
    return not status.st_ctime_ns % _SECOND_NS and time.time_ns() - status.st_mtime_ns < 2 * _SECOND_NS


def index_path(directory: Path) -> Path:
    """Return the location of a directory's index."""
    return sidecar(directory, "index")


def read_index(path: Path) -> Iterator[tuple[str, str]]:
    """Yield signatures with their manifest lines. Lines that a power failure has damaged are skipped."""
    with contextlib.suppress(FileNotFoundError), path.open(encoding="latin-1") as file:
        yield from parse_rows(file)


def parse_rows(rows: Iterable[str]) -> Iterator[tuple[str, str]]:
    """Yield the signature and the manifest line of each intact row."""
    for row in rows:
        if row.endswith("]\n") and "\0" not in row:
            entry_signature, _, line = row[:-1].partition(" ")
            yield entry_signature, line


class IndexPart(NamedTuple):
    """The rows of one part of a manifest. `name` identifies its last path, and `reference` is that of its chunk.

    `weight` is the number of bytes that its entries count against the size limit.
    """

    name: str
    signature: str
    weight: int
    reference: str
    rows: str


def read_parts(path: Path) -> dict[str, IndexPart]:
    """Return an index's parts by name. An index from a restore or an earlier release has none."""
    parts = {}
    with contextlib.suppress(FileNotFoundError, ValueError), path.open("rb") as file:
        while (header := file.readline().decode("latin-1")).startswith("#"):
            name, part_signature, weight, length, reference = header[1:-1].split(" ", 4)
            rows = file.read(int(length)).decode("ascii")
            if len(rows) == int(length) and "\0" not in rows:
                parts[name] = IndexPart(name, part_signature, int(weight), reference, rows)
    return parts


class IndexWriter:
    """Writes an index that replaces the directory's current one on `commit`.

    Errors only leave the index incomplete, because a save must succeed on a full disk.
    """

    def __init__(self, directory: Path) -> None:
        self._path, self._draft = index_path(directory), sidecar(directory, "index-new")
        self._file: IO[str] | None = None
        self.clear()

    def clear(self) -> None:
        """Start again with an empty index."""
        self.close()
        with contextlib.suppress(OSError):
            self._file = os.fdopen(os.open(self._draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w")

    def add(self, entry_signature: str, line: str) -> None:
        """Add a manifest line."""
        self._write(f"{entry_signature} {line}\n")

    def add_part(self, part: IndexPart) -> None:
        """Add the lines of a whole part."""
        self._write(f"#{part.name} {part.signature} {part.weight} {len(part.rows)} {part.reference}\n{part.rows}")

    def _write(self, text: str) -> None:
        if self._file is not None:
            try:
                self._file.write(text)
            except OSError:
                self.close()

    def close(self) -> None:
        """Stop writing."""
        file, self._file = self._file, None
        if file is not None:
            with contextlib.suppress(OSError):
                file.close()

    def commit(self) -> None:
        """Replace the current index."""
        self.close()
        with contextlib.suppress(OSError):
            self._path.unlink(missing_ok=True)  # ext4 would flush a file that is renamed over another
            self._draft.rename(self._path)

"""Incremental archives of a session's working directory.

The entries are split into groups of about GROUP_BYTES. A hash of each path decides where a group ends, so adding or
changing a file affects only its own group. A group is stored as a gzipped tar file under a digest of its entries'
metadata, and is uploaded only if the previous archive lacks that digest. An archive is a list of blob keys; the
concatenated blobs can be read with `tar --ignore-zeros -xz`.
"""

from __future__ import annotations

import gzip
import hashlib
import itertools
import os
import secrets
import shutil
import stat
import tarfile
import tempfile
import zlib
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from oah.adapters.homes.archive import ArchiveTooLarge, Entry, add_entry, extract, replacing, walk
from oah.adapters.homes.worktree import read_worktree_metadata
from oah.ports.blobs import Blobs

GROUP_BYTES = 16 * 1024 * 1024
PIECE_BYTES = 16 * 1024 * 1024
"""Largest blob, which bounds the memory that an upload or download needs."""
_ENTRY_BYTES = 2048
"""Tar headers and padding. Counting them also bounds the number of entries."""


@dataclass(frozen=True, slots=True, kw_only=True)
class WorkArchives:
    """Saves and restores working directories of up to `limit` bytes, without the names that match `exclude`."""

    blobs: Blobs
    limit: int
    exclude: tuple[str, ...] = ()
    uid: int | None = None
    gid: int | None = None

    def save(self, directory: Path, prefix: str, previous: Sequence[str]) -> tuple[str, ...]:
        """Upload what changed since `previous`; return the keys. Raises ArchiveTooLarge, OSError or Unavailable."""
        groups = self._groups(directory)
        keys = {digest: [key for key in previous if digest in key] for digest in groups}
        changed = {path: digest for digest, paths in groups.items() if not keys[digest] for path in paths}
        entries = (entry for entry in self._walk(directory) if entry.path in changed) if changed else ()
        for digest, group in itertools.groupby(entries, key=lambda entry: changed[entry.path]):
            keys[digest] += self._upload(group, f"{prefix}-{digest}", directory.parent)
        if not any(keys.values()):  # an empty directory needs an archive too, or deleted files would come back
            return tuple(self._upload((), f"{prefix}-{next(iter(groups))}", directory.parent))
        return tuple(itertools.chain.from_iterable(keys.values()))

    def restore(self, directory: Path, archive: Sequence[str]) -> bool:
        """Replace the directory's contents. Return False, and change nothing, if a blob is missing.

        Raises OSError, TarError or Unavailable."""
        with tempfile.TemporaryFile(dir=directory.parent) as spool:
            for key in archive:
                data = self.blobs.get(key)
                if data is None:
                    return False
                spool.write(data)
            spool.seek(0)
            with replacing(directory, uid=self.uid, gid=self.gid) as staging:
                if read_worktree_metadata(directory) is not None:
                    shutil.copy(directory / ".git", staging / ".git", follow_symlinks=False)
                try:
                    with tarfile.open(fileobj=spool, mode="r:gz", ignore_zeros=True) as tar:
                        extract(tar, staging)
                except (EOFError, zlib.error) as error:
                    raise tarfile.ReadError(f"the archive of {directory} is damaged: {error}") from error
        return True

    def _walk(self, directory: Path) -> Iterator[Entry]:
        # A worktree's .git file points into this host's copy of the repository.
        host_specific = () if read_worktree_metadata(directory) is None else (".git",)
        total = 0
        for entry in walk(directory, exclude=self.exclude, exclude_top=host_specific, uid=self.uid):
            total += _weight(entry)
            if total > self.limit:
                raise ArchiveTooLarge(f"it is larger than OAH_LIMITS__WORK_BYTES ({self.limit})")
            yield entry

    def _groups(self, directory: Path) -> dict[str, list[str]]:
        """Return the paths of each group by its digest. Every write to a file changes its ctime."""
        groups: dict[str, list[str]] = {}
        digest, paths = hashlib.blake2b(digest_size=12), []
        for entry in self._walk(directory):
            status = entry.status
            content = () if stat.S_ISDIR(status.st_mode) else (status.st_size, status.st_ino, status.st_ctime_ns)
            digest.update(ascii((entry.path, status.st_mode, content)).encode())
            paths.append(entry.path)
            if zlib.crc32(os.fsencode(entry.path)) % GROUP_BYTES < _weight(entry):
                groups[digest.hexdigest()] = paths
                digest, paths = hashlib.blake2b(digest_size=12), []
        if paths or not groups:
            groups[digest.hexdigest()] = paths
        return groups

    def _upload(self, entries: Iterable[Entry], prefix: str, spool_directory: Path) -> list[str]:
        keys = []
        with tempfile.TemporaryFile(dir=spool_directory) as spool:
            with gzip.GzipFile("", "wb", 1, spool) as packed, tarfile.open(fileobj=packed, mode="w") as tar:
                for entry in entries:
                    add_entry(tar, entry)
            spool.seek(0)
            while piece := spool.read(PIECE_BYTES):
                keys.append(f"{prefix}-{secrets.token_hex(4)}.work")
                self.blobs.put(keys[-1], piece)
        return keys


def _weight(entry: Entry) -> int:
    return _ENTRY_BYTES + (entry.status.st_size if stat.S_ISREG(entry.status.st_mode) else 0)

"""Give the files of a new checkout their final timestamp and owner, without making git read them again.

Git's index records both for each file, and git hashes every file whose record differs. No git command replaces a record
without hashing its file, so this module edits the records itself. `gitformat-index(5)` describes them. A file that is
left alone here gets its timestamp and owner later, and git then reads it.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import stat
import struct
from collections.abc import Collection
from pathlib import Path

from oah.adapters.git.transport import GitTransport
from oah.adapters.homes.snapshots.scan import Entry, TreeTooLarge, walk
from oah.adapters.homes.workdir.agent_user import AgentUser

_SIGNATURE = b"DIRC\0\0\0\2"
"""Version 2, which git writes unless a setting or a sparse checkout asks for another."""
_HEADER = struct.Struct(">8sI")
_RECORD = struct.Struct(">10I")
"""The seconds and nanoseconds of ctime and of mtime, then the device, inode, mode, owner, group and size."""
_MTIME = struct.Struct(">8x2I")
_FLAGS_BYTES = 2
_ALIGNMENT = 8
_FIELD_MASK = 2**32 - 1
_SECOND_NS = 10**9
_REVERSIBLE = ("!text !eol !crlf", "-text", "text=auto")
_OTHER_CONVERSIONS = "!filter !ident !working-tree-encoding"


def stamp_checkout(git: GitTransport, top: Path, user: AgentUser, *, git_dir: Path) -> None:
    """Give a private checkout's files to the user, with the time at which it began. Raises AgentError or OSError."""
    path = git_dir / "index"
    index = bytearray(path.read_bytes())
    algorithm = _find_algorithm(index)
    if algorithm is None:
        return
    digest_bytes = hashlib.new(algorithm, usedforsecurity=False).digest_size
    offsets = _locate_records(index, digest_bytes)
    seconds, nanoseconds = min((_MTIME.unpack_from(index, each) for each in offsets.values()), default=(0, 0))
    checkout_ns = seconds * _SECOND_NS + nanoseconds
    for name in _list_converted(git, top, git_dir, offsets):
        offsets.pop(name, None)
    with contextlib.suppress(TreeTooLarge):  # The session can work in it, and its save reports the problem.
        for entry in walk(top):
            if entry.path in offsets and stat.S_ISREG(entry.status.st_mode):
                _stamp_file(entry, index, offsets[entry.path], checkout_ns=checkout_ns, user=user)
    index[-digest_bytes:] = hashlib.new(algorithm, index[:-digest_bytes], usedforsecurity=False).digest()
    with path.open("r+b") as file:
        file.write(index)


def _stamp_file(entry: Entry, index: bytearray, offset: int, *, checkout_ns: int, user: AgentUser) -> None:
    """Change a file and its record together, unless the file has changed since git wrote it."""
    record = _RECORD.unpack_from(index, offset)
    if record == _build_record(entry.status, record):
        os.utime(entry.name, ns=(checkout_ns, checkout_ns), dir_fd=entry.parent, follow_symlinks=False)
        user.give_link(entry.name, dir_fd=entry.parent)
        _RECORD.pack_into(index, offset, *_build_record(os.lstat(entry.name, dir_fd=entry.parent), record))


def _find_algorithm(index: bytearray) -> str | None:
    """Return the hash function of an intact index in the known format."""
    for algorithm in ("sha1", "sha256") if index.startswith(_SIGNATURE) else ():
        checksum = hashlib.new(algorithm, usedforsecurity=False)
        checksum.update(index[: -checksum.digest_size])
        if index.endswith(checksum.digest()):
            return algorithm
    return None


def _locate_records(index: bytearray, digest_bytes: int) -> dict[str, int]:
    """Map the paths of the files that git has written to the offsets of their records."""
    offsets = {}
    offset = _HEADER.size
    for _ in range(_HEADER.unpack_from(index)[1]):
        start = offset + _RECORD.size + digest_bytes + _FLAGS_BYTES
        end = index.index(0, start)
        if _MTIME.unpack_from(index, offset)[0]:
            offsets[os.fsdecode(bytes(index[start:end]))] = offset
        offset += (end - offset) // _ALIGNMENT * _ALIGNMENT + _ALIGNMENT
    return offsets


def _list_converted(git: GitTransport, top: Path, git_dir: Path, tracked: Collection[str]) -> list[str]:
    """Return the files that git might find modified if it read them, because their attributes ask for a conversion."""
    if not any(path.endswith(".gitattributes") for path in tracked):
        return []
    others = (f":(exclude,attr:{each} {_OTHER_CONVERSIONS})" for each in _REVERSIBLE)
    # The tag before each name keeps its leading spaces from being stripped.
    listing = git.local(top, f"--git-dir={git_dir}", f"--work-tree={top}", "ls-files", "-zt", "--", *others)
    return [line.partition(" ")[2] for line in listing.split("\0")]


def _build_record(status: os.stat_result, old: tuple[int, ...]) -> tuple[int, ...]:
    """Return a file's record. Git's mode is not the file's own, and git ignores the device, so both are kept."""
    return (
        *divmod(status.st_ctime_ns, _SECOND_NS),
        *divmod(status.st_mtime_ns, _SECOND_NS),
        old[4],
        status.st_ino & _FIELD_MASK,
        old[6],
        status.st_uid,
        status.st_gid,
        status.st_size & _FIELD_MASK,
    )

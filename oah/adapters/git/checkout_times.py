"""Give the files of a new checkout their final timestamp and owner, without making git read them again.

Git's index records both for each file, and git hashes every file whose record differs. No git command replaces a record
without hashing its file, so this module edits the records itself. `gitformat-index(5)` describes them. A file that is
left alone here gets its timestamp and owner later, and git then reads it.
"""

from __future__ import annotations

import functools
import hashlib
import os
import stat
import struct
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path

from oah.adapters.git.transport import GitTransport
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
    """Make `user` the owner of a new checkout's files, and set their modification time to the checkout's start.

    No other process may use the checkout yet. Raises AgentError or OSError.
    """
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
    for name, file, status in _find_files(top, offsets):
        record = _RECORD.unpack_from(index, offsets[name])
        if record == _build_record(status, record):  # Otherwise, the file has changed since git wrote it.
            os.utime(file, ns=(checkout_ns, checkout_ns), follow_symlinks=False)
            user.give_link(file)
            _RECORD.pack_into(index, offsets[name], *_build_record(os.lstat(file), record))
    index[-digest_bytes:] = hashlib.new(algorithm, index[:-digest_bytes], usedforsecurity=False).digest()
    with path.open("r+b") as output:  # ext4 would flush a file that is truncated or replaced.
        output.write(index)


def _find_files(top: Path, names: Iterable[str]) -> Iterator[tuple[str, str, os.stat_result]]:
    """Yield the name, the path and the status of each regular file to which no link leads."""
    root = os.path.realpath(top)
    is_direct = functools.cache(lambda directory: os.path.realpath(directory) == directory)
    for name in names:
        file = f"{root}/{name}"
        try:
            status = os.lstat(file)
        except OSError:
            continue
        if stat.S_ISREG(status.st_mode) and is_direct(file.rpartition("/")[0]):
            yield name, file, status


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

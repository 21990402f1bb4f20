"""Read and write the tar format, one member at a time.

`tarfile` converts single headers here. Its reader is unfit for a request's body: it takes a damaged header for the end
of the archive, and it copies a global header into every member.
"""

import io
import tarfile
from collections.abc import Iterable, Iterator
from tarfile import BLOCKSIZE
from typing import IO, Literal, NamedTuple

from oah.core.model.storage.session_file import TRANSFER_CHUNK_BYTES
from oah.errors import InvalidRequest

END_MARKER = bytes(2 * BLOCKSIZE)
_MAX_EXTENSION_BYTES = 64 * 1024
_EXTENSIONS = (tarfile.GNUTYPE_LONGNAME, tarfile.GNUTYPE_LONGLINK, tarfile.XHDTYPE, tarfile.XGLTYPE)
_TYPES = {"file": tarfile.REGTYPE, "directory": tarfile.DIRTYPE, "left_out": tarfile.FIFOTYPE}

type Kind = Literal["file", "directory", "left_out"]


class Member(NamedTuple):
    """An entry of an archive.

    Attributes:
        kind: Everything but a regular file or a directory is `left_out`.
        content: A file's `size` bytes. They can be read once, while their archive is open and unchanged.
        mtime: The time of the last modification in Unix seconds, or 0 if it is unknown.
        problem: Why an entry is left out, unless it is a link or a special file.
    """

    path: str
    kind: Kind
    size: int = 0
    content: Iterable[bytes] = ()
    executable: bool = False
    mtime: int = 0
    problem: str = ""


def encode_member(member: Member) -> Iterator[bytes]:
    """Yield a member's header, content and padding."""
    yield encode_header(member)
    yield from member.content
    yield pad(member.size)


def encode_header(member: Member) -> bytes:
    """Return a member's header. Its length depends only on the path."""
    info = tarfile.TarInfo(member.path)
    info.type = _TYPES[member.kind]
    info.size = member.size
    info.mode = 0o755 if member.executable or member.kind == "directory" else 0o644
    info.mtime = member.mtime
    info.linkname = member.problem
    return info.tobuf(tarfile.GNU_FORMAT, "utf-8")


def encode_failure(reason: str) -> bytes:
    """Return an ending that makes a reader fail without creating a file: a long name that is cut short.

    Readers accept an archive that merely stops between two members.
    """
    text = f"{reason}\n".encode(errors="replace")
    info = tarfile.TarInfo("././@LongLink")
    info.type = tarfile.GNUTYPE_LONGNAME
    info.size = len(text) + 2 * BLOCKSIZE
    return info.tobuf(tarfile.GNU_FORMAT) + text


def pad(size: int) -> bytes:
    """Return the zeros that fill the last block of `size` bytes."""
    return bytes(-size % BLOCKSIZE)


def read_members(archive: IO[bytes]) -> Iterator[Member]:
    """Yield the members of a seekable archive, and leave its position after the last. Raises InvalidRequest."""
    length = archive.seek(0, io.SEEK_END)
    offset = 0
    while True:
        archive.seek(offset)
        try:
            info = _read_header(archive)
        except (tarfile.HeaderError, ValueError) as error:
            raise _refuse(offset, str(error)) from error
        if info is None:
            archive.seek(offset)
            return
        start = archive.tell()
        size = info.size if info.isreg() else 0
        offset = start + size + len(pad(size))
        if offset > length:
            raise _refuse(length, f"it ends within {info.name[:100]!r}")
        if info.isreg() and info.type != tarfile.GNUTYPE_SPARSE:
            content = _read_content(archive, start, start + size)
            yield Member(info.name, "file", size, content, bool(info.mode & 0o111), int(info.mtime))
        else:
            kind: Kind = "directory" if info.isdir() else "left_out"
            yield Member(info.name, kind, mtime=int(info.mtime), problem=info.linkname)


def read_end_marker(archive: IO[bytes]) -> bool:
    """Return whether the end marker follows the last member. Raises InvalidRequest if more than zeros follow."""
    offset = archive.tell()
    rest = archive.read()
    if rest.count(0) != len(rest):
        raise _refuse(offset, "data follows a block of zeros")
    return len(rest) >= len(END_MARKER)


def _read_header(archive: IO[bytes]) -> tarfile.TarInfo | None:
    """Return the next member's header with its extensions applied, or None after the last member."""
    fields: dict[str, bytes] = {}
    while any(block := archive.read(BLOCKSIZE)):
        info = tarfile.TarInfo.frombuf(block, "utf-8", "surrogateescape")
        if "size" in fields and info.type not in _EXTENSIONS:
            info.size = int(fields["size"])
        if info.size < 0:
            raise ValueError("a size is negative")
        if info.type in _EXTENSIONS:
            fields |= _read_extension(archive, info)
            continue
        if "path" in fields:
            info.name = fields["path"].decode(errors="surrogateescape")
        if "sparse" in fields:
            info.type = tarfile.GNUTYPE_SPARSE
        return info
    if fields:
        raise ValueError("an extended header has no member")
    return None


def _read_extension(archive: IO[bytes], info: tarfile.TarInfo) -> dict[str, bytes]:
    if info.size > _MAX_EXTENSION_BYTES:
        raise ValueError(f"an extended header exceeds {_MAX_EXTENSION_BYTES} bytes")
    data = archive.read(info.size + len(pad(info.size)))[: info.size]
    if info.type == tarfile.GNUTYPE_LONGNAME:
        return {"path": data.partition(b"\0")[0]}
    if info.type == tarfile.GNUTYPE_LONGLINK:
        return {}
    fields = _parse_pax(data)
    if fields and info.type == tarfile.XGLTYPE:
        raise ValueError("a global header sets the path or the size of all members")
    return fields


def _parse_pax(data: bytes) -> dict[str, bytes]:
    """Return the fields that name or locate a member's content. Each record is a line `LENGTH KEY=VALUE`."""
    fields = {}
    start = 0
    while start < len(data):
        space = data.index(b" ", start)
        end = start + int(data[start:space])
        if end <= space or data[end - 1 : end] != b"\n":
            raise ValueError("an extended header has an invalid record")
        key, _, value = data[space + 1 : end - 1].partition(b"=")
        if key in (b"path", b"size"):
            fields[key.decode()] = value
        elif key.startswith(b"GNU.sparse."):
            fields["sparse"] = value
        start = end
    return fields


def _read_content(archive: IO[bytes], start: int, end: int) -> Iterator[bytes]:
    for offset in range(start, end, TRANSFER_CHUNK_BYTES):
        archive.seek(offset)
        yield archive.read(min(TRANSFER_CHUNK_BYTES, end - offset))


def _refuse(offset: int, problem: str) -> InvalidRequest:
    return InvalidRequest(f"the archive is damaged at byte {offset}, or is not an uncompressed tar archive: {problem}")

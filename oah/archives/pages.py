"""Read a directory in *pages*, so that no call to a worker or a snapshot is unbounded.

Each page is a tar archive, and only the last one has tar's end marker. The next page starts after the last member of
the one before. A member is a regular file, a directory, or a named pipe in place of an entry that is left out. Such a
pipe's link name has the reason, unless it stands for a link or a special file.
"""

import posixpath
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import IO

from oah.archives.tar import END_MARKER, Member, encode_header, pad, read_end_marker, read_members
from oah.core.model.storage.session_file import DIRECTORY_SUFFIX, FileEntry, FileStatus, PageRequest, normalize_path
from oah.errors import Conflict, InvalidRequest, NotFound, OahError, RequestError

PAGE_BYTES = 16 * 1024 * 1024
"""A page ends with the file that reaches this size."""
SLOW_PAGE_FILES = 200
"""The limit of a page whose files each need a pass over an archive."""

type ListEntries = Callable[[str], Iterable[FileEntry]]
type ReadFile = Callable[[str, IO[bytes]], FileStatus]


@dataclass(frozen=True, slots=True)
class Page:
    """The members of one archive."""

    members: Sequence[Member]
    is_last: bool


def walk(entries: ListEntries, path: str, after: str = "") -> Iterator[tuple[str, FileEntry]]:
    """Yield `path` and each entry below it, starting past `after`. They are ordered by the parts of their paths."""
    last = after.split("/")
    try:
        listed = sorted(entries(path), key=lambda each: each.name)
        own = FileEntry(path, "directory")
    except Conflict as error:
        if error.code != "not_a_directory" or not path:
            raise
        listed = []
        own = FileEntry(path, "file")  # Reading it reports any problem.
    if path.split("/") > last:
        yield path, own
    for entry in listed:
        child = posixpath.join(path, entry.name)
        parts = child.split("/")
        if entry.type == "directory" and not _find_problem(child):
            yield from walk(entries, child, after) if parts >= last[: len(parts)] else ()
        elif parts > last:
            yield child, entry


def write_page(
    entries: ListEntries, read: ReadFile, request: PageRequest, into: IO[bytes], most: int | None = None
) -> None:
    """Write the page for a request to an empty file, as `write_members` does."""
    if request.files:
        _fill_page(((path, partial(_write_named, entries, read, path)) for path in request.files), into, most)
    else:
        write_members(walk(entries, request.path, request.after), read, into, most)


def write_members(
    found: Iterable[tuple[str, FileEntry]], read: ReadFile, into: IO[bytes], most: int | None = None
) -> None:
    """Write a page to an empty file. It ends before a file that fails, so the next page raises that file's error."""
    _fill_page(((path, partial(_write_member, read, path, entry)) for path, entry in found), into, most)


def _fill_page(members: Iterable[tuple[str, Callable[[IO[bytes]], None]]], into: IO[bytes], most: int | None) -> None:
    complete = count = 0
    try:
        for path, write in members:
            if problem := _find_problem(path):  # No page ends here, because no request could name this path.
                into.write(encode_header(Member(ascii(path)[1:-1], "left_out", problem=problem)))
                continue
            write(into)
            complete, count = into.tell(), count + 1
            if complete >= PAGE_BYTES or count == most:
                return
        into.write(END_MARKER)
    except OahError:
        if not complete:
            raise
        into.truncate(into.seek(complete))


def _write_named(entries: ListEntries, read: ReadFile, path: str, into: IO[bytes]) -> None:
    """Write the file or directory that an upload has created, or else a pipe."""
    start = into.tell()
    try:
        if path.endswith(DIRECTORY_SUFFIX):
            entries(path := path.removesuffix(DIRECTORY_SUFFIX))
            into.write(encode_header(Member(path, "directory")))
        else:
            _write_member(read, path, FileEntry(path, "file"), into)
    except RequestError as error:
        into.truncate(into.seek(start))
        problem = "" if isinstance(error, NotFound) else error.code
        into.write(encode_header(Member(path, "left_out", problem=problem)))


def _write_member(read: ReadFile, path: str, entry: FileEntry, into: IO[bytes]) -> None:
    if entry.type != "file":
        into.write(encode_header(Member(path, "directory" if entry.type == "directory" else "left_out")))
        return
    start = into.tell()
    content_at = start + into.write(encode_header(Member(path, "file")))
    status = read(path, into)
    size = into.tell() - content_at
    into.seek(start)
    into.write(encode_header(Member(path, "file", size, executable=status.executable, mtime=status.mtime)))
    into.seek(content_at + size)
    into.write(pad(size))


def _find_problem(path: str) -> str:
    try:
        normalize_path(path)
    except InvalidRequest:
        return "its path is not UTF-8, or is too long"
    return ""


def read_page(page: IO[bytes]) -> Page:
    """Parse a page. Raises InvalidRequest."""
    members = [
        each if each.kind == "left_out" else each._replace(path=normalize_path(each.path))
        for each in read_members(page)
    ]
    return Page(members, is_last=read_end_marker(page))

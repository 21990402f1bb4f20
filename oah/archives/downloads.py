"""Join the pages of a download, and encode their members for a client."""

import heapq
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import IO

from oah.archives import pages
from oah.archives.tar import END_MARKER, Kind, Member, encode_member
from oah.core.model.storage.session_file import DIRECTORY_SUFFIX, list_parents
from oah.errors import Conflict, OahError


def follow_pages(fetch: Callable[[str], IO[bytes]], after: str = "") -> Iterator[Member]:
    """Return the members that follow `after`. `fetch` returns the page that follows a path.

    The first page is fetched at once, and each further one when the members before it are used up.
    """

    def follow(page: pages.Page) -> Iterator[Member]:
        yield from page.members
        while not page.is_last:
            page = pages.read_page(fetch(page.members[-1].path))
            yield from page.members

    return follow(pages.read_page(fetch(after)))


def list_pending(sizes: Mapping[str, int], root: str) -> dict[str, Kind]:
    """Return the entries at or below `root` that pending uploads create, in the order of a download."""
    found: dict[str, Kind] = {}
    for path, size in sizes.items():
        if not root or f"{path}/".startswith(f"{root}/"):
            found |= {each: "directory" for each in list_parents(path) if len(each) >= len(root)}
            if size or not path.endswith(DIRECTORY_SUFFIX):
                found[path] = "file"
    return {path: found[path] for path in sorted(found, key=lambda each: each.split("/"))}


def overlay(saved: Iterable[Member], pending: Iterable[Member], kinds: Mapping[str, Kind]) -> Iterator[Member]:
    """Merge two ordered series of members. `kinds` has all pending entries, which replace the saved ones."""

    def is_replaced(member: Member) -> bool:
        return member.path in kinds or any(kinds.get(each) == "file" for each in list_parents(member.path))

    def locate(member: Member) -> list[str]:
        return [] if member.problem else member.path.split("/")  # An escaped path is out of order.

    return heapq.merge((each for each in saved if not is_replaced(each)), pending, key=locate)


def encode_archive(members: Iterable[Member]) -> Iterator[bytes]:
    """Yield an ordinary archive of the files and directories. Raises Conflict if it would lack one."""
    for member in members:
        if member.problem:
            message = f"'{member.path}' cannot be downloaded: {member.problem}"
            raise Conflict(message, code="file_error", hint="rename it in the session")
        if member.kind != "left_out":
            yield from encode_member(member)
    yield END_MARKER


def encode_page(members: Iterable[Member]) -> Iterator[bytes]:
    """Yield the first page of the members. It ends before a failure, so the next page raises that error."""
    size = 0
    can_end = False
    try:
        for member in members:
            can_end = False
            for part in encode_member(member):
                size += len(part)
                yield part
            can_end = not member.problem  # No request could name an escaped path.
            if can_end and size >= pages.PAGE_BYTES:
                return
        yield END_MARKER
    except OahError:
        if not can_end:
            raise

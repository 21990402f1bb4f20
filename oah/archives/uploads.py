"""Pack files into the archives of an upload, and check such an archive."""

import io
from collections.abc import Iterable, Iterator
from tarfile import BLOCKSIZE

from oah.archives.tar import END_MARKER, Member, encode_member, read_end_marker, read_members
from oah.core.model.storage.session_file import Upload, list_parents, normalize_path
from oah.errors import InvalidRequest

MAX_UPLOADS = 500
BATCH_BYTES = 1_000_000


def split_batches(uploads: Iterable[Upload]) -> Iterator[list[Upload]]:
    """Group files so that each archive fits in a request. A large file is alone in its batch."""
    batch: list[Upload] = []
    size = 0
    for each in uploads:
        needed = len(each.content) + 2 * BLOCKSIZE
        if batch and (size + needed > BATCH_BYTES or len(batch) == MAX_UPLOADS):
            yield batch
            batch, size = [], 0
        batch.append(each)
        size += needed
    if batch:
        yield batch


def pack_uploads(uploads: Iterable[Upload]) -> bytes:
    """Return an archive of files to write."""
    parts: list[bytes] = []
    for each in uploads:
        if each.is_directory:
            parts += encode_member(Member(each.target, "directory"))
        else:
            parts += encode_member(Member(each.path, "file", len(each.content), [each.content], each.executable))
    return b"".join((*parts, END_MARKER))


def unpack_uploads(data: bytes, *, within: str = "") -> list[Upload]:
    """Parse a whole archive of files to write. Only a directory without members is an upload. Raises InvalidRequest."""
    archive = io.BytesIO(data)
    found = [_to_upload(each) for each in read_members(archive)]
    if not read_end_marker(archive):
        raise InvalidRequest("the archive is cut short: it lacks tar's end marker")
    parents = {"", *(parent for each in found for parent in list_parents(each.target))}
    directories = parents.union(each.target for each in found if each.is_directory)
    if both := next((each.path for each in found if not each.is_directory and each.path in directories), None):
        raise InvalidRequest(f"the archive's member {both[:100]!r} is both a file and a directory")
    uploads = [each for each in found if not (each.is_directory and each.target in parents)]
    if len(uploads) > MAX_UPLOADS:
        raise InvalidRequest(f"an archive may have up to {MAX_UPLOADS} files and empty directories")
    prefix = f"{root}/" if (root := normalize_path(within, allow_root=True)) else ""
    if outside := next((each.target for each in uploads if not f"{each.target}/".startswith(prefix)), None):
        hint = "a member's name is relative to the session's directory, as in a download"
        raise InvalidRequest(f"the archive's member {outside[:100]!r} is outside {root[:100]!r}", hint=hint)
    return uploads


def _to_upload(member: Member) -> Upload:
    if member.kind == "left_out":
        raise InvalidRequest(
            f"the archive's member {member.path[:100]!r} is a link, or a sparse or special file",
            hint="pack only regular files and directories; GNU tar needs --hard-dereference for hard links",
        )
    if member.kind == "directory":
        return Upload.of_directory(normalize_path(member.path, allow_root=True))
    return Upload(normalize_path(member.path), b"".join(member.content), member.executable)

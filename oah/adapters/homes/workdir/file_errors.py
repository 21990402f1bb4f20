"""Translate file system errors into API errors."""

import errno
import os

from oah.errors import Conflict, Forbidden, NotFound, OahError, PayloadTooLarge

_NOT_A_FILE = (
    Conflict,
    "not_a_file",
    "is a directory, link or special file, not a regular file; links are not followed",
)
_ERRORS: dict[int, tuple[type[OahError], str, str]] = {
    errno.ENOENT: (NotFound, "file_not_found", "does not exist in the session's directory"),
    errno.EISDIR: _NOT_A_FILE,
    errno.ELOOP: _NOT_A_FILE,
    errno.ENOTDIR: (Conflict, "not_a_directory", "has a part that is not a directory; links are not followed"),
    errno.EACCES: (Forbidden, "file_forbidden", "is not accessible to the agent's user"),
    errno.EFBIG: (PayloadTooLarge, "file_too_large", "is larger than OAH_LIMITS__DOWNLOAD_BYTES"),
    errno.E2BIG: (PayloadTooLarge, "file_too_large", "has too many entries to list"),
}


def file_error(number: int, path: str) -> OahError:
    """Return the error for an errno."""
    kind, code, problem = _ERRORS.get(number, (Conflict, "file_error", f"cannot be accessed: {os.strerror(number)}"))
    return kind(f"{path or '.'!r} {problem}", code=code)

"""Locate the private server's socket. Commands need its path without loading the Redis client."""

import hashlib
import os
import tempfile
from pathlib import Path

from oah.errors import Unavailable

PATH_BYTES = 100
"""The maximum length of a socket's path. sun_path holds 107 bytes on Linux and 103 on macOS."""


def socket_path(directory: Path) -> Path:
    """Return the socket path in `directory`, or in a private runtime directory if that path is too long.

    Raises Unavailable if the runtime directory is not private to this user.
    """
    path = directory / "redis.sock"
    if len(os.fsencode(path)) <= PATH_BYTES:
        return path
    runtime = os.environ.get("XDG_RUNTIME_DIR")
    base = Path(runtime) / "oah" if runtime else Path(tempfile.gettempdir()) / f"oah-{os.getuid()}"
    for folder in (base, base / hashlib.sha256(os.fsencode(directory)).hexdigest()[:16]):
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        status = folder.stat()
        if status.st_uid != os.getuid() or status.st_mode & 0o077:
            raise Unavailable(f"{folder} is not private to this user", code="redis_unreachable")
        path = folder / "redis.sock"
    return path

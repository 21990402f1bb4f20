"""Fix the entries of the directories that hold sealed files. The process must have its own mount namespace.

A read-only file system covers such a directory, and each other entry is mounted back. Subdirectories stay writable.
Regular files do not: a mount keeps its file after another program has replaced it, so a write to it could vanish.
"""

import os
import stat

from oah.adapters.agents.host.libc import call
from oah.adapters.agents.host.sandbox.temporary import bind, make_read_only


def seal_directories(rules: dict[str, str]) -> None:
    """Cover the directory of each path whose rule is `sealed`, and put an empty file in its place. Raises OSError."""
    sealed = {path for path, access in rules.items() if access == "sealed"}
    for directory in sorted({os.path.dirname(path) for path in sealed}):
        try:
            original = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
        except FileNotFoundError, NotADirectoryError, PermissionError:
            continue  # It is missing, or belongs to a user who keeps it from this one.
        status = os.fstat(original)
        call("mount", b"oah", os.fsencode(directory), b"tmpfs", 0, b"mode=%o" % stat.S_IMODE(status.st_mode))
        for name in os.listdir(original):
            path = f"{directory}/{name}"
            try:
                _restore(os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=original), path, is_sealed=path in sealed)
            except OSError:  # It was just deleted, or is the mount of a file system that does not answer.
                _remove_mount_point(path)
        try:
            os.chown(directory, status.st_uid, status.st_gid)
        except OSError:
            pass  # A user namespace maps only its own user.
        make_read_only(directory)
        os.close(original)


def _restore(entry: int, path: str, *, is_sealed: bool) -> None:
    """Create `path` in the cover, and close the descriptor of its original."""
    try:
        mode = os.fstat(entry).st_mode
        if stat.S_ISLNK(mode):
            os.symlink(os.readlink("", dir_fd=entry), path)
            return
        (os.mkdir if stat.S_ISDIR(mode) else os.mknod)(path)
        if not is_sealed:
            bind(os.dup(entry), path)
            if stat.S_ISREG(mode):
                make_read_only(path)
    finally:
        os.close(entry)


def _remove_mount_point(path: str) -> None:
    """Remove an unused mount point, which would look like an empty version of its original. Raises OSError."""
    if os.path.lexists(path):
        (os.rmdir if os.path.isdir(path) else os.unlink)(path)

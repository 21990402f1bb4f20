"""Read, write or list one path below a directory. Runs as a separate program with the agents' privileges.

Usage: file_helper.py read|entries|write|write_executable ROOT PATH LIMIT UID GID

Content passes through stdin and stdout, and the exit status is an errno. Each path component is opened relative to its
parent without following links, so a concurrent rename cannot lead outside ROOT. Imports only the standard library.
"""

import contextlib
import errno
import json
import os
import stat
import sys

_CHUNK_BYTES = 1024 * 1024
_MAX_ENTRIES = 100_000
_TYPES = {stat.S_IFREG: "file", stat.S_IFDIR: "directory", stat.S_IFLNK: "symlink"}


def _descend(root: str, names: list[str], *, create: bool = False) -> int:
    directory = os.open(root, os.O_RDONLY | os.O_DIRECTORY)
    data, gathered, rest = os.readlink(f"/proc/self/fd/{directory}").partition("/.session-roots/")
    if (f"{data}/{rest.partition('/')[2]}" if gathered else data) != root:  # as in `session_roots.usual_path`
        raise OSError(errno.ELOOP, "the root was replaced by a link after the caller checked it")
    for name in names:
        if create:
            with contextlib.suppress(FileExistsError):
                os.mkdir(name, dir_fd=directory)
        parent, directory = directory, os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=directory)
        os.close(parent)
    return directory


def _require_file(status: os.stat_result) -> os.stat_result:
    if not stat.S_ISREG(status.st_mode):
        raise OSError(errno.EISDIR, "not a regular file")
    return status


def _read(directory: int, name: str, limit: int) -> None:
    file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=directory)
    left = _require_file(os.fstat(file)).st_size
    if left > limit:
        raise OSError(errno.EFBIG, "too large")
    while chunk := os.read(file, min(left, _CHUNK_BYTES)):
        left -= sys.stdout.buffer.write(chunk)


def _write(directory: int, name: str, *, executable: bool) -> None:
    mode = 0o644
    with contextlib.suppress(FileNotFoundError):
        mode = _require_file(os.lstat(name, dir_fd=directory)).st_mode & 0o777
    temporary = f".oah-upload-{os.urandom(8).hex()}"
    try:
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=directory), "wb") as file:
            file.write(sys.stdin.buffer.read())
            file.flush()
            os.fchmod(file.fileno(), mode | 0o111 if executable else mode)
            os.fsync(file.fileno())
        os.rename(temporary, name, src_dir_fd=directory, dst_dir_fd=directory)
    finally:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(temporary, dir_fd=directory)


def _list(directory: int) -> None:
    rows = []
    for count, entry in enumerate(os.scandir(directory)):
        if count >= _MAX_ENTRIES:
            raise OSError(errno.E2BIG, "too many entries")
        with contextlib.suppress(FileNotFoundError):
            status = entry.stat(follow_symlinks=False)
            kind = _TYPES.get(stat.S_IFMT(status.st_mode), "other")
            rows.append((entry.name, kind, status.st_size if kind == "file" else None))
    json.dump(rows, sys.stdout)


def _drop_privileges(uid: str, gid: str) -> None:
    if uid and os.getuid() == 0:
        os.setgroups([])
    if gid:
        os.setgid(int(gid))
    if uid:
        os.setuid(int(uid))


def main(operation: str, root: str, path: str, limit: str, uid: str, gid: str) -> int:
    """Perform one operation and return the exit status. An empty `uid` or `gid` keeps the current one."""
    names = path.split("/") if path else []
    try:
        _drop_privileges(uid, gid)
        if operation == "entries":
            _list(_descend(root, names))
        elif operation == "read":
            _read(_descend(root, names[:-1]), names[-1], int(limit))
        else:
            _write(_descend(root, names[:-1], create=True), names[-1], executable=operation == "write_executable")
        sys.stdout.flush()
    except OSError as error:
        return error.errno or errno.EIO
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))

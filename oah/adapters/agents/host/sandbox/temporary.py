"""Give a sandbox its session's own temporary directories. The process must have its own mount namespace."""

import os
lazy from collections.abc import Sequence

from oah.adapters.agents.host.libc import call

_STORED = {"/tmp": "tmp", "/var/tmp": "var-tmp"}
"""The directories that outlast a sandbox, with their names in the session's storage."""
_SHARED_MEMORY = "/dev/shm"
_MS_NOSUID_NODEV, _MS_BIND_REC = 0x6, 0x5000
_MS_REMOUNT_READ_ONLY_NODEV = 0x20 | 0x1000 | 0x1 | 0x4
_LOCKED_FLAGS = 0x2 | 0x8
"""nosuid and noexec, which a remount in a user namespace must preserve."""


def open_storage(storage: str) -> dict[str, int]:
    """Return a descriptor for each directory's storage, without following the links that an agent may have put there.

    A directory that cannot be opened is left out, and is then kept in memory.
    """
    found = {}
    for path, name in _STORED.items():
        try:
            if not os.path.lexists(f"{storage}/{name}"):
                os.mkdir(f"{storage}/{name}")
            found[path] = os.open(f"{storage}/{name}", os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            os.fchmod(found[path], 0o1777)  # A root agent may run its database as another user.
        except OSError:
            continue
    return found


def cover(storage: dict[str, int], needed: list[str]) -> None:
    """Cover the temporary directories, and mount back their entries that hold a `needed` path. Raises OSError.

    A directory that is itself needed stays the host's.
    """
    for usual in (*_STORED, _SHARED_MEMORY):
        path = os.path.realpath(usual)
        if not os.path.isdir(path) or path in needed:
            continue
        kept = {entry: os.open(entry, os.O_PATH) for entry in _list_entries(path, needed) if os.path.exists(entry)}
        if usual in storage:
            bind(storage[usual], path)
        else:
            status = os.statvfs(path)
            options = b"mode=1777,size=%d" % (status.f_blocks * status.f_frsize)
            call("mount", b"oah", os.fsencode(path), b"tmpfs", _MS_NOSUID_NODEV, options)
        for entry, original in kept.items():
            _create_mount_point(entry, directory=os.path.isdir(f"/proc/self/fd/{original}"))
            bind(original, entry)


def create_link(name: str, target: str) -> bool:
    """Create a link in a temporary directory, unless it exists. Return whether this user owns such a link now."""
    try:
        os.symlink(target, name)
    except OSError:
        pass  # It may exist already.
    try:
        return os.lstat(name).st_uid == os.geteuid() and os.readlink(name) == target
    except OSError:
        return False


def is_covered(path: str, needed: Sequence[str]) -> bool:
    """Return whether `cover` hides a resolved path."""
    covered = (each for each in map(os.path.realpath, (*_STORED, _SHARED_MEMORY)) if each not in needed)
    return any(_list_entries(each, [path]) - _list_entries(each, needed) for each in covered)


def _list_entries(directory: str, paths: Sequence[str]) -> set[str]:
    """Return the entries of a directory that hold any of the paths."""
    prefix = f"{directory}/"
    return {prefix + each.removeprefix(prefix).partition("/")[0] for each in paths if each.startswith(prefix)}


def bind(original: int, target: str) -> None:
    """Mount an open file or directory, with the mounts below it, and close it. Raises OSError."""
    call("mount", b"/proc/self/fd/%d" % original, os.fsencode(target), None, _MS_BIND_REC, None)
    os.close(original)


def make_read_only(mount: str) -> None:
    """Refuse writes to a mount. A device would still take them, so it can no longer be opened. Raises OSError."""
    flags = _MS_REMOUNT_READ_ONLY_NODEV | os.statvfs(mount).f_flag & _LOCKED_FLAGS
    call("mount", b"none", os.fsencode(mount), None, flags, None)


def _create_mount_point(entry: str, *, directory: bool) -> None:
    if os.path.islink(entry):  # It would redirect the mount.
        os.unlink(entry)
    try:
        (os.mkdir if directory else os.mknod)(entry)
    except FileExistsError:
        pass  # An earlier or concurrent sandbox of the session has created it.

"""Keep the SSH client usable in a user namespace that maps only the user's own ID.

Root's files belong to `nobody` there, and the client refuses to include a configuration file with such an owner. Each
included file is therefore covered with a copy that the user owns.
"""

import os

from oah.adapters.agents.host.libc import call

_DIRECTORY = "/etc/ssh"
_STAGE = "/tmp"
"""The copies are created on a file system that is mounted here for a moment."""
_MS_BIND, _MNT_DETACH = 0x1000, 0x2


def cover_included_files() -> None:
    """Mount a user-owned copy over each file that the system's `ssh_config` includes.

    The mounts are made in the caller's own mount namespace. Raises OSError.
    """
    files: dict[str, bytes] = {}
    _read_includes(_read(f"{_DIRECTORY}/ssh_config") or b"", files)
    if not files:
        return
    call("mount", b"oah", os.fsencode(_STAGE), b"tmpfs", 0, None)
    try:
        for number, (path, content) in enumerate(files.items()):
            copy = f"{_STAGE}/{number}"
            with open(os.open(copy, os.O_WRONLY | os.O_CREAT, 0o444), "wb") as file:
                file.write(content)
            call("mount", os.fsencode(copy), os.fsencode(path), None, _MS_BIND, None)
    finally:
        call("umount2", os.fsencode(_STAGE), _MNT_DETACH)


def _read_includes(config: bytes, files: dict[str, bytes]) -> None:
    for line in os.fsdecode(config).splitlines():
        keyword, *patterns = line.replace("=", " ", 1).split() or [""]
        for pattern in patterns if keyword.lower() == "include" else ():
            for path in _expand(os.path.join(_DIRECTORY, pattern.strip('"'))):
                if path not in files and not path.startswith(f"{_STAGE}/") and (content := _read(path)) is not None:
                    files[path] = content
                    _read_includes(content, files)


def _expand(pattern: str) -> list[str]:
    """Return the real paths for a pattern with at most one `*`, in its last part. `glob` takes too long to import."""
    directory, name = os.path.split(pattern)
    prefix, star, suffix = name.partition("*")
    try:
        names = [each for each in os.listdir(directory) if each.startswith(prefix) and each.endswith(suffix)]
    except OSError:
        return []
    return [os.path.realpath(f"{directory}/{each}") for each in names if star or each == name]


def _read(path: str) -> bytes | None:
    try:
        with open(path, "rb") as file:
            return file.read()
    except OSError:
        return None

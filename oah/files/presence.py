"""Test for a file where a wrong "no" would do harm.

The same methods of `Path` also return False if they cannot tell, as for a directory without access or a stale network
mount. These functions then raise OSError. They follow links.
"""

import stat
from pathlib import Path


def exists(path: Path) -> bool:
    """Return whether there is an entry of any type."""
    return _read_mode(path) != 0


def is_file(path: Path) -> bool:
    """Return whether there is a regular file."""
    return stat.S_ISREG(_read_mode(path))


def is_directory(path: Path) -> bool:
    """Return whether there is a directory."""
    return stat.S_ISDIR(_read_mode(path))


def _read_mode(path: Path) -> int:
    try:
        return path.stat().st_mode
    except FileNotFoundError, NotADirectoryError:
        return 0

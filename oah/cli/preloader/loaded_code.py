"""Tell whether the code in this process is still the code on disk."""

import os
import sys
import time
from collections.abc import Iterator
from typing import NamedTuple

import oah


class _Stamp(NamedTuple):
    """Identifies one version of a file.

    It omits the file's ctime, because uv changes that whenever it hard-links the file elsewhere.
    """

    inode: int = 0
    size: int = 0
    modified_ns: int = 0


class LoadedCode:
    """The files of OAH, of the interpreter and of the modules that are loaded now.

    An upgrade, a new package or an edit in a checkout changes one of them.
    """

    def __init__(self) -> None:
        self._package = os.path.dirname(oah.__file__)
        files = (vars(module).get("__file__") for module in list(sys.modules.values()) if hasattr(module, "__dict__"))
        libraries = [each for each in files if isinstance(each, str) and not each.startswith(f"{self._package}/")]
        self._others = [sys.executable, *libraries, *(each for each in sys.path if each.endswith("-packages"))]
        self._stamps = self._read_stamps()

    def has_changed_since(self, time_ns: int) -> bool:
        """Return whether a file has changed since a time of the system clock, such as the start of the imports."""
        now_ns = time.time_ns()  # An archive can give a file any later time.
        return any(time_ns <= stamp.modified_ns <= now_ns for stamp in self._stamps.values())

    def is_current(self) -> bool:
        """Return whether no file has been changed, added or removed."""
        return self._read_stamps() == self._stamps

    def is_installed(self) -> bool:
        """Return whether OAH and its interpreter still exist."""
        return os.path.exists(oah.__file__) and os.path.exists(sys.executable)

    def _read_stamps(self) -> dict[str, _Stamp]:
        return {path: _read_stamp(path) for path in (*self._others, *self._list_own_files())}

    def _list_own_files(self) -> Iterator[str]:
        for directory, children, names in os.walk(self._package):
            children[:] = [each for each in children if each != "__pycache__"]
            yield from (f"{directory}/{name}" for name in names)


def _read_stamp(path: str) -> _Stamp:
    try:
        status = os.stat(path)
    except OSError:
        return _Stamp()
    return _Stamp(status.st_ino, status.st_size, status.st_mtime_ns)

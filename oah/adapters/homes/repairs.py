"""Repair a session's directories before its agent starts. No process of the session is alive at that time."""

from __future__ import annotations

import contextlib
import os
import re
import stat
from collections.abc import Mapping
from fnmatch import fnmatchcase
from pathlib import Path

from oah.adapters.homes.snapshots.scan import TreeTooLarge, is_git_lock, walk
from oah.core.model.home import HomeRules

_WITHOUT_LOCKS = ("node_modules", ".venv", "objects")
"""Large directories that need not be searched."""


def remove_git_locks(directory: Path) -> None:
    """Delete the locks that killed git processes have left in any repository below `directory`."""
    with contextlib.suppress(OSError, TreeTooLarge):
        for entry in filter(is_git_lock, walk(directory, names=_WITHOUT_LOCKS)):
            os.unlink(entry.name, dir_fd=entry.parent)


def relocate_home(home: Path, moves: Mapping[str, str], rules: HomeRules) -> None:
    """Replace the session's old paths with its new ones, in a restored home that no agent can reach yet."""
    moves = {old: new for old, new in moves.items() if old != new}
    if not moves:
        return
    for name, mode in reversed([(entry.path, entry.status.st_mode) for entry in walk(home)]):
        path = home / name
        if stat.S_ISREG(mode) and any(fnmatchcase(name, pattern) for pattern in rules.rebuilt):
            path.unlink()
        elif any(
            fnmatchcase(name, each) and name.count("/") == each.count("/") for each in (".gitconfig", *rules.relocate)
        ):
            _relocate(path, mode, moves)


def _relocate(path: Path, mode: int, moves: Mapping[str, str]) -> None:
    for old, new in moves.items():
        if stat.S_ISREG(mode):
            path.write_bytes(path.read_bytes().replace(os.fsencode(old), os.fsencode(new)))
        elif stat.S_ISDIR(mode):
            renamed = path.with_name(path.name.replace(_slug(old), _slug(new)))
            path = path if os.path.lexists(renamed) else path.rename(renamed)


def _slug(path: str) -> str:
    return re.sub(r"[^A-Za-z0-9]", "-", path)

"""Repair a session's directories before its agent starts. No process of the session is alive at that time."""

import contextlib
import json
import os
import re
import stat
from collections.abc import Mapping, Sequence
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path

from oah.adapters.homes.snapshots.scan import Entry, TreeTooLarge, compile_globs, is_git_lock, walk
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.core.model.storage.home import MOVES_FILE, HomeRules
from oah.files import trees
from oah.files.confined import Tree

_WITHOUT_LOCKS = ("node_modules", ".venv", "objects")
"""Large directories that need not be searched."""
_FILES_WITH_PATHS = compile_globs((
    "*/.git", "*/.git/worktrees/*/gitdir", "*/.git/config", "*/.git/hooks/*",
    "*/pyvenv.cfg", "*/site-packages/*.pth", "*/site-packages/*.egg-link", "*/site-packages/__editable__*.py",
    "/.local/bin/*", "/.bashrc", "/.profile", "/.npmrc",
))  # fmt: skip
"""Files in which git and installers record absolute paths."""
_MAX_SCRIPT_BYTES = 1024 * 1024


def remove_git_locks(directory: Path) -> None:
    """Delete the locks that killed git processes have left in any repository below `directory`."""
    with contextlib.suppress(OSError, TreeTooLarge):
        for entry in filter(is_git_lock, walk(directory, names=_WITHOUT_LOCKS)):
            trees.remove(entry.name, dir_fd=entry.parent)


def relocate_references(
    root: Path,
    moves: Mapping[str, str],
    user: AgentUser,
    *,
    only: Sequence[str] = ("",),
    unsearched: Sequence[str] = (),
) -> None:
    """Point links, nested git worktrees and Python environments in a restored directory at the session's new paths.

    Otherwise those of a fork would lead to its source's files. No agent can reach `root` yet. `only` limits the change
    to some paths below it, and `unsearched` has the patterns of directories not to enter.
    """
    paths = {os.fsencode(old): os.fsencode(new) for old, new in moves.items() if old != new}
    if not paths:
        return
    paths = {new: new for new in paths.values()} | paths  # A new path may start with an old one.
    old_paths = re.compile(rb"(?:%b)(?![\w-])" % b"|".join(map(re.escape, sorted(paths, key=len, reverse=True))))
    relocated = partial(old_paths.sub, lambda match: paths[match[0]])
    starts = tuple(each and f"{each}/" for each in only)
    entries = walk(root, names=("node_modules", *unsearched))
    for entry in (each for each in entries if f"{each.path}/".startswith(starts)):
        path = root / entry.path
        if stat.S_ISLNK(entry.status.st_mode):
            target = os.readlink(bytes(path))
            if old_paths.match(target):
                trees.relink(path, relocated(target))
                user.give_link(str(path))
        elif _records_paths(root, entry):
            content = path.read_bytes()
            if b"\0" not in content and old_paths.search(content):
                trees.rewrite(path, relocated(content))


def _records_paths(root: Path, entry: Entry) -> bool:
    if not stat.S_ISREG(entry.status.st_mode) or entry.status.st_size > _MAX_SCRIPT_BYTES:
        return False
    path = f"/{entry.path}"
    return bool(_FILES_WITH_PATHS.match(path)) or (
        path.endswith(f"/bin/{entry.name}") and os.path.lexists((root / entry.path).parent.with_name("pyvenv.cfg"))
    )


def relocate_home(home: Path, moves: Mapping[str, str], rules: HomeRules) -> None:
    """Replace the session's old paths with its new ones, in a restored home that no agent can reach yet."""
    moves = {old: new for old, new in moves.items() if old != new}
    if not moves:
        return
    entries = [(entry.path, entry.status.st_mode) for entry in walk(home)]
    logs = (home / name for name, mode in entries if stat.S_ISREG(mode) and name.endswith(".jsonl"))
    has_earlier_moves = any(name == MOVES_FILE for name, _ in entries)
    if (rules.transcripts or rules.relocate) and (has_earlier_moves or any(_mentions(path, moves) for path in logs)):
        _record_moves(home, moves)
    for name, mode in reversed(entries):
        path = home / name
        if stat.S_ISREG(mode) and any(fnmatchcase(name, pattern) for pattern in rules.rebuilt):
            trees.remove(path)
        elif any(
            fnmatchcase(name, each) and name.count("/") == each.count("/") for each in (".gitconfig", *rules.relocate)
        ):
            _relocate(path, mode, moves)


def _mentions(path: Path, moves: Mapping[str, str]) -> bool:
    """Return whether a file names one of the former paths."""
    with contextlib.suppress(OSError), path.open("rb") as file:
        return any(os.fsencode(old) in line for line in file for old in moves)
    return False


def _record_moves(home: Path, moves: Mapping[str, str]) -> None:
    """Leave the moves to the agent's driver, which knows the positions in a transcript that must stay valid."""
    status = home.stat()
    file = Tree(home, (None, None)).file(MOVES_FILE)
    earlier: list[object] = []
    with contextlib.suppress(OSError, ValueError, TypeError, RecursionError):
        earlier = list(json.loads(file.read(_MAX_SCRIPT_BYTES)))
    Tree(home, (status.st_uid, status.st_gid)).file(MOVES_FILE).replace(json.dumps([*earlier, moves]).encode())


def _relocate(path: Path, mode: int, moves: Mapping[str, str]) -> None:
    for old, new in moves.items():
        if stat.S_ISREG(mode):
            trees.rewrite(path, os.fsencode(_replace(os.fsdecode(path.read_bytes()), old, new)))
        elif stat.S_ISDIR(mode):
            renamed = path.with_name(_replace(path.name, _slug(old), _slug(new)))
            if not os.path.lexists(renamed):
                trees.move(path, renamed)
                path = renamed


def _replace(text: str, old: str, new: str) -> str:
    """Replace a path so that a repeated call changes nothing, even if the new path contains the old one."""
    either = "|".join(map(re.escape, sorted((old, new), key=len, reverse=True)))
    return re.sub(either, lambda _: new, text)


def _slug(path: str) -> str:
    return re.sub(r"[^A-Za-z0-9]", "-", path)

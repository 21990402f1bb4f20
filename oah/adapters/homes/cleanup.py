"""Find and remove the home and working directories that sessions leave behind."""

from __future__ import annotations

import contextlib
import logging
import os
import re
import secrets
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path

from oah.adapters.homes.workdir.diffs import baseline_directory
from oah.adapters.homes.worktree import DELETION_PREFIX, GitWorktrees, mark_for_deletion, read_worktree_metadata
from oah.core.model.ids import SessionId
from oah.ports.homes import SessionDirectory

log = logging.getLogger(__name__)
MAX_REMOVALS_PER_PASS = 20_000
"""Maximum entries removed per pass, so that deleting large caches does not monopolise the disk."""
_SESSION = re.compile(r"ses_[A-Za-z0-9]{1,64}\Z")
_MAX_DEPTH = 64


@dataclass(slots=True)
class DirectoryCleanup:
    """Clean up `<homes>/<workspace>/<session>` and `<work>/<session>`, leaving unrelated entries untouched."""

    homes: Path
    work: Path
    worktrees: GitWorktrees = field(default_factory=GitWorktrees)
    _pending: list[SessionId] = field(default_factory=list)
    _homes: dict[SessionId, Path] = field(default_factory=dict)
    _kept: dict[SessionId, str] = field(default_factory=dict)

    def empty_trash(self) -> None:
        """Delete directories marked for deletion, up to the limit per pass."""
        budget = MAX_REMOVALS_PER_PASS
        for root in (self.work, *_list_workspace_dirs(self.homes)):
            for path in _iter_subdirectories(root, lambda name: name.startswith(DELETION_PREFIX)):
                with contextlib.suppress(OSError):
                    budget = _remove_tree(path, budget)
                if budget <= 0:
                    return

    def next_batch(self, limit: int) -> Sequence[SessionDirectory]:
        """Return the next `limit` sessions that have directories, rescanning after each full cycle."""
        if not self._pending:
            homes = {
                SessionId(p.name): p
                for root in _list_workspace_dirs(self.homes)
                for p in _iter_subdirectories(root, _is_session)
            }
            self._homes = homes
            self._pending = sorted(
                {*homes, *(SessionId(p.name) for p in _iter_subdirectories(self.work, _is_session))}, reverse=True
            )
        chosen, self._pending = self._pending[-limit:], self._pending[:-limit]
        return [SessionDirectory(each, self._age(each)) for each in reversed(chosen)]

    def remove(self, session_id: SessionId) -> bool:
        """Mark a session's directories for deletion and return whether any were removed.

        Nothing is removed if its worktree has unsaved work.
        """
        if not _is_session(session_id):
            return False
        work, home = self.work / session_id, self._homes.get(session_id)
        done = _try_mark_for_deletion(baseline_directory(self.work, session_id))
        if read_worktree_metadata(work) is not None:
            reason = self.worktrees.remove(work)
            if reason is not None:
                if self._kept.get(session_id) != reason:
                    log.warning("keeping worktree %s of a closed session: %s", work, reason)
                    self._kept[session_id] = reason
                return False
            self._kept.pop(session_id, None)
            done = True
        moved = [path for path in (work, home) if path is not None and _try_mark_for_deletion(path)]
        for directory in filter(None, (work, home)):
            with contextlib.suppress(OSError):
                directory.with_name(f".{directory.name}.archive").unlink(missing_ok=True)
        return done or bool(moved)

    def _age(self, session_id: SessionId) -> timedelta:
        """Return the time since either the home or the working directory was last modified."""
        changed = 0.0
        for path in (self._homes.get(session_id), self.work / session_id):
            if path is not None:
                with contextlib.suppress(OSError):
                    changed = max(changed, path.lstat().st_mtime)
        return timedelta(seconds=max(time.time() - changed, 0.0))


def _is_session(name: str) -> bool:
    return _SESSION.match(name) is not None


def _iter_subdirectories(root: Path, wanted: object) -> Iterator[Path]:
    assert callable(wanted)
    with contextlib.suppress(OSError), os.scandir(root) as entries:
        for name in [each.name for each in entries if each.is_dir(follow_symlinks=False) and wanted(each.name)]:
            yield root / name


def _list_workspace_dirs(root: Path) -> list[Path]:
    """List the workspace directories."""
    return list(_iter_subdirectories(root, lambda name: not name.startswith(".")))


def _try_mark_for_deletion(path: Path) -> bool:
    try:
        return mark_for_deletion(path) is not None
    except OSError as error:
        log.warning("%s cannot be removed: %s", path, error)
        return False


def _remove_tree(path: Path, budget: int) -> int:
    """Remove up to `budget` entries and return the remaining budget.

    Traversal uses descriptors, so symlinks are removed and never followed. Raises OSError.
    """
    root = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        budget = _remove_contents(root, root, budget, depth=0)
    finally:
        os.close(root)
    if budget > 0:
        os.rmdir(path)
    return budget


def _remove_contents(at: int, root: int, budget: int, *, depth: int) -> int:
    os.fchmod(at, 0o700)  # some tools write-protect their caches
    with os.scandir(at) as entries:
        found = [(each.name, each.is_dir(follow_symlinks=False)) for each in entries]
    for name, folder in found:
        if budget <= 0:
            return 0
        if not folder:
            os.unlink(name, dir_fd=at)
        elif depth >= _MAX_DEPTH:  # move it to the root, where a later pass will delete it
            os.rename(name, f"{name[:64]}-{secrets.token_hex(4)}", src_dir_fd=at, dst_dir_fd=root)
        else:
            budget = _empty_subdirectory(name, at, root, budget, depth)
            if budget <= 0:
                return 0
            os.rmdir(name, dir_fd=at)
        budget -= 1
    return budget


def _empty_subdirectory(name: str, at: int, root: int, budget: int, depth: int) -> int:
    handle = os.open(name, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=at)
    try:
        os.chmod(f"/proc/self/fd/{handle}", 0o700)  # the agent may have removed even the owner's permissions
        inner = os.open(f"/proc/self/fd/{handle}", os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    finally:
        os.close(handle)
    try:
        return _remove_contents(inner, root, budget, depth=depth + 1)
    finally:
        os.close(inner)

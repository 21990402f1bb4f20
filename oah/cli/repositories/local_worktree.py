"""Inspect and remove a session's worktree and branch in the user's own repository."""

from __future__ import annotations

import os
import re
import shutil
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from oah.adapters.git.apply import ApplyRequest, ApplyTarget
from oah.adapters.git.trees import list_names, show_path
from oah.adapters.git.worktree import BRANCH
from oah.cli.repositories.local_checkout import open_checkout, run_git
from oah.core.model.sessions.applies import WHOLE, SessionPatch
from oah.core.parsing.patch import split_patch
from oah.errors import Conflict

_AGENT_EXIT_SECONDS = 30


def has_uncommitted_changes(repository: Path) -> bool:
    """Return whether a checkout has changes that a new worktree would lack."""
    return repository.is_dir() and bool(run_git(repository, "--no-optional-locks", "status", "--porcelain").stdout)


def list_worktree_sessions(checkout: Path) -> list[str]:
    """Return the IDs of the sessions that have a worktree or a branch in a checkout's repository."""
    worktrees = run_git(checkout, "worktree", "list", "--porcelain").stdout
    branches = run_git(checkout, "for-each-ref", f"refs/heads/{BRANCH.format(session='')}").stdout
    return sorted(set(re.findall(r"/(ses_\w+)$", os.fsdecode(worktrees + branches), re.MULTILINE)))


@dataclass(frozen=True, slots=True)
class LocalWorktree:
    """A session's worktree at `directory`, which is None before its first run."""

    session_id: str
    repository: Path
    directory: Path | None

    @property
    def branch(self) -> str:
        """The name of the session's branch."""
        return BRANCH.format(session=self.session_id)

    @property
    def _has_files(self) -> bool:
        return self.directory is not None and (self.directory / ".git").exists()

    @property
    def _has_branch(self) -> bool:
        return not run_git(self.repository, "show-ref", "--quiet", "--verify", f"refs/heads/{self.branch}").returncode

    def exists(self) -> bool:
        """Return whether the worktree or its branch is on this machine."""
        return self.repository.is_dir() and (self._has_files or self._has_branch)

    def list_unapplied(self) -> list[str]:
        """Return the files whose changes are neither applied nor on another branch. Raises Conflict."""
        with open_checkout(self.repository) as checkout:
            return sorted(set(map(show_path, self._find_unapplied(checkout))))

    def _find_unapplied(self, checkout: ApplyTarget) -> Iterator[str]:
        tip = _read(self.repository, "rev-parse", f"refs/heads/{self.branch}") if self._has_branch else None
        if self.directory is not None and self._has_files:
            head = _read(self.directory, "rev-parse", "HEAD")
            tree = _write_files(self.directory)
            yield from self._compare(checkout, head, tree, is_current=True)
            entries = _read(self.directory, "status", "--porcelain=v2", "--ignore-submodules=none").splitlines()
            fields = (entry.split(" ", 8) for entry in entries if entry.startswith("1 "))
            yield from (each[8] for each in fields if each[2].startswith("S"))
            yield from _list_unsaved_repositories(self.directory, tree)
            if tip and not run_git(self.repository, "merge-base", "--is-ancestor", tip, head).returncode:
                return
        if tip:
            yield from self._compare(checkout, tip, tip, is_current=False)

    def list_own_commits(self) -> list[str]:
        """Return the commits that only the session's branch has, newest first. Raises Conflict."""
        if not self._has_branch:
            return []
        others = ("--not", f"--exclude={self.branch}", "--branches", "--remotes", "--tags", "HEAD")
        return _read(self.repository, "rev-list", f"refs/heads/{self.branch}", *others).split()

    def explain_saving(self, unapplied: Sequence[str]) -> str:
        """Say how to keep the changes that `list_unapplied` returned. A patch cannot carry a nested repository."""
        paths = [self.directory / path for path in unapplied] if self.directory else []
        nested = [str(path) for path in paths if (path / ".git").exists()]
        steps = [f"run `oah session apply {self.session_id}`"] * (len(nested) < len(unapplied))
        steps += [f"commit and push the work in {', '.join(nested)}, or move it elsewhere"] * bool(nested)
        return ", and ".join(steps)

    def _compare(self, checkout: ApplyTarget, commit: str, tree: str, *, is_current: bool) -> list[str]:
        """Return the files that an apply of `tree` would bring, from the last ancestor of `commit` on another ref.

        If `tree` has the session's current files, that includes the removal of work that was applied earlier.
        """
        others = ("--not", f"--exclude={self.branch}", "--branches", "--remotes", "--tags", "HEAD")
        own = _read(self.repository, "rev-list", "--first-parent", commit, *others).split()
        base = _read(self.repository, "rev-parse", f"{own[-1]}^" if own else commit)
        patch = _read_bytes(self.repository, "diff-tree", "--binary", "--find-renames", base, tree)
        if not patch and run_git(self.repository, "merge-base", "--is-ancestor", commit, "HEAD").returncode:
            return []
        change = SessionPatch(patch=patch, base=base, head=commit)
        lacking = checkout.plan(ApplyRequest(session_id=self.session_id, changes={WHOLE: change})).list_lacking()
        return lacking if is_current else sorted(list_names(split_patch(patch)).intersection(lacking))

    def remove(self) -> None:
        """Delete the worktree and the branch. Raises Conflict."""
        deadline = time.monotonic() + _AGENT_EXIT_SECONDS
        # The sandbox leaves a link in the directory's place until the agent has exited.
        while self.directory is not None and self.directory.is_symlink():
            if time.monotonic() > deadline:
                raise Conflict(f"the agent still uses {self.directory}", hint="run the command again")
            time.sleep(0.05)
        if self.directory is not None:
            remove = _read if self._has_files else run_git  # Git may still list a directory that is gone.
            remove(self.repository, "worktree", "remove", "--force", "--force", str(self.directory))
        if self._has_branch:
            _read(self.repository, "branch", "--delete", "--force", self.branch)


def _list_unsaved_repositories(directory: Path, tree: str) -> list[str]:
    """Return the nested repositories with work that exists nowhere else. A patch or a branch has only a commit's ID."""
    entries = _read(directory, "ls-tree", "-rz", tree).split("\0")
    paths = (entry.partition("\t")[2] for entry in entries if entry.startswith("160000 "))
    return [path for path in paths if (directory / path / ".git").exists() and _has_own_work(directory / path)]


def _has_own_work(repository: Path) -> bool:
    base = run_git(repository, "config", "oah.base").stdout.decode().split()  # A worker checked out this commit.
    commits = _read(repository, "rev-list", "-1", "--exclude=refs/tags/*", "--all", "--not", "--remotes", *base)
    return bool(commits) or has_uncommitted_changes(repository)


def _write_files(directory: Path) -> str:
    """Return the ID of a tree with the directory's current files, without the ignored ones."""
    with tempfile.TemporaryDirectory() as scratch:
        index = os.path.join(scratch, "index")
        # The worktree's own index knows which files were added despite an ignore rule, and which are not checked out.
        with suppress(FileNotFoundError):
            shutil.copy2(directory / _read(directory, "rev-parse", "--git-path", "index"), index)
        _read_bytes(directory, "add", "--all", "--sparse", index=index)
        return _read_bytes(directory, "write-tree", index=index).decode().strip()


def _read(cwd: Path, *arguments: str) -> str:
    return os.fsdecode(_read_bytes(cwd, *arguments)).strip()


def _read_bytes(cwd: Path, *arguments: str, index: str | None = None) -> bytes:
    done = run_git(cwd, *arguments, index=index)
    if done.returncode:
        raise Conflict(f"git {arguments[0]} failed in {cwd}: {done.stderr.decode(errors='replace').strip()}")
    return done.stdout

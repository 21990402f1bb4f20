"""Repair or remove the links between a session's worktree and its repository, while the session has no process.

`git worktree repair` does not suit: it skips submodules, and in a copied repository it takes over the original's
worktrees. An agent can edit all of these files, so only links into the session's own directory are followed.
"""

import os
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

from oah.adapters.git.worktree import GitWorktrees, write_metadata
from oah.core.model.storage.path_moves import PathMoves
from oah.files import trees
from oah.files.atomic import write_atomic


def relink_worktree(at: Path, moves: PathMoves) -> None:
    """Repair the links between a repository and its worktree, which is now at the path `at`. Raises OSError.

    `moves` maps old paths to new paths. Submodules and nested worktrees are repaired too.
    """
    metadata = GitWorktrees().read_metadata(at)
    if metadata is None:
        return
    repository = moves.apply(metadata.repo)
    for entry, link in _list_entries(repository, at, moves):
        _point(link, entry, within=at)
        _replace_file(entry / "gitdir", f"{link}\n")
        for module in _list_modules(entry / "modules"):
            _relink_submodule(module, at, moves)
    write_metadata(at, replace(metadata, repo=repository))


def unregister_worktree(at: Path, moves: PathMoves) -> None:
    """Make the repository forget a worktree that is about to be deleted. Its branch stays. Raises OSError."""
    if (metadata := GitWorktrees().read_metadata(at)) is not None:
        for entry, _ in _list_entries(moves.apply(metadata.repo), at, moves):
            trees.remove(entry)


def _list_entries(repository: str, at: Path, moves: PathMoves) -> Iterator[tuple[Path, Path]]:
    """Yield the repository's directory for each worktree within `at`, and that worktree's `.git` file."""
    common = _git("-C", repository, "rev-parse", "--path-format=absolute", "--git-common-dir")
    for file in sorted(Path(common).glob("worktrees/*/gitdir")) if common else ():
        link = _translate(os.fsdecode(file.read_bytes()).rstrip("\n"), file.parent, moves)
        if link.is_relative_to(at) and link.name == ".git":
            yield file.parent, link


def _list_modules(directory: Path) -> Iterator[Path]:
    for parent, children, files in os.walk(directory):
        if "HEAD" in files and "config" in files:
            children[:] = [name for name in children if name == "modules"]
            yield Path(parent)


def _relink_submodule(module: Path, at: Path, moves: PathMoves) -> None:
    setting = ("config", "--file", str(module / "config"), "core.worktree")
    directory = _translate(_git(*setting), module, moves)
    if directory.is_relative_to(at):
        _point(directory / ".git", module, within=at)
        _git(*setting, str(directory))


def _translate(recorded: str, base: Path, moves: PathMoves) -> Path:
    """Return the absolute path that `recorded` has after the `moves`.

    A relative path is resolved against the location that the directory `base` had before the moves.
    """
    return Path(moves.apply(os.path.normpath(os.path.join(moves.find_origin(str(base)), recorded))))


def _point(link: Path, git_dir: Path, *, within: Path) -> None:
    if link.is_file() and link.parent.resolve().is_relative_to(within.resolve()):
        _replace_file(link, f"gitdir: {git_dir}\n")


def _replace_file(path: Path, text: str) -> None:
    status = path.stat()

    def keep_owner(descriptor: int) -> None:
        if status.st_uid != os.geteuid():
            os.chown(descriptor, status.st_uid, status.st_gid)

    write_atomic(path, os.fsencode(text), prepare=keep_owner)


def _git(*arguments: str) -> str:
    """Return git's output, which is empty if the repository or setting does not exist."""
    env = {"PATH": os.environ.get("PATH", os.defpath)}
    command = ("git", "-c", "safe.directory=*", *arguments)
    return os.fsdecode(subprocess.run(command, cwd="/", env=env, capture_output=True, check=False).stdout).rstrip("\n")

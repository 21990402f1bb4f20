"""Stage and merge a session's files with a private index, for the exchange between a lead and its children."""

from __future__ import annotations

import os
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from oah.adapters.git.diffs import GitBaseline, GitChanges
from oah.adapters.git.user_config import read_user_config
from oah.core.model.runs.run import Run
from oah.core.model.sessions.session import Session
from oah.core.parsing.patch import FilePatch, split_patch
from oah.errors import OahError
from oah.ports.blobs import Blobs
from oah.ports.homes import PreparedHome


@dataclass(frozen=True, slots=True)
class Difference:
    """One path of git's raw output. `old` and `new` identify the mode and the content on each side."""

    path: str
    old: str
    new: str
    has_conflict: bool


class Staging(GitBaseline):
    """Stages and merges files for the exchange between a lead and its children.

    It uses a private git index, separate from the one for the run's diff. Methods raise OahError or OSError.
    """

    _SUBDIRECTORY = "exchange"

    @classmethod
    @contextmanager
    def open(cls, config: GitChanges, session: Session, run: Run, place: PreparedHome, top: Path) -> Iterator[Staging]:
        """Yield a staging whose commands use the repository's own index and objects until `stage` is called."""
        staging = cls(config, session, run, place, top, read_user_config(config.search_path, top))
        try:
            config.user.make_directory(staging._directory / "git")
            staging._directory.parent.chmod(0o711)
            staging._write_configuration()
            staging._env["GIT_CONFIG_GLOBAL"] = str(staging._directory / "config")
            yield staging
        finally:
            staging.discard()

    def skip_downloads(self) -> None:
        """Write pointers for LFS files, because these commands have no credentials."""
        self._env["GIT_LFS_SKIP_SMUDGE"] = "1"

    def stage(self, *, lead_files: str | None = None) -> str:
        """Return the tree of the current files. Later commands use the private index and objects.

        `lead_files` is a tree that a child has just received, and that its task ref does not name yet.
        """
        if lead_files is not None:
            self._env["OAH_TASK_REF"] = lead_files
        self._create(self._redirect_writes())
        return self._tree

    def call(self, *words: str, stdin: bytes = b"", tolerate: tuple[int, ...] = ()) -> bytes:
        """Run a shell function, and return its output."""
        return self.call_all(words, stdin=stdin, tolerate=tolerate)

    def call_all(self, *commands: tuple[str, ...], stdin: bytes = b"", tolerate: tuple[int, ...] = ()) -> bytes:
        """Run shell functions in one sandbox until one fails, and return their output."""
        return self._shell(" && ".join(map(shlex.join, commands)), stdin=stdin, tolerate=tolerate).stdout

    def list_paths(self, *words: str, tolerate: tuple[int, ...] = ()) -> list[str]:
        """Run a shell function that prints NUL-terminated paths, and return those paths."""
        return os.fsdecode(self.call(*words, tolerate=tolerate)).split("\0")[:-1]

    def patch_tree(self, tree: str, patch: bytes) -> str:
        """Return the tree that results from a patch."""
        return self.call("patch_tree", tree, stdin=patch).decode().strip() if patch else tree

    def accepts(self, tree: str, patch: bytes) -> bool:
        """Return whether a patch merges into a tree without a conflict."""
        return bool(self.call("patch_tree", tree, "--3way", stdin=patch, tolerate=(1, 128)))

    def compare(self, old: str, new: str) -> list[Difference]:
        """Return the files that differ between two trees."""
        return _parse_raw(self.list_paths("g", "diff-tree", "-r", "-z", old, new))

    def list_edits(self, old: str, new: str) -> list[FilePatch]:
        """Return the patch between two trees by file, without binary content."""
        return split_patch(self.call("g", "diff-tree", "-p", "-M", "--no-ext-diff", "--no-textconv", old, new))

    def merge(self, base: str, other: str, *, labels: tuple[str, str]) -> list[Difference]:
        """Merge the change from `base` to `other` into the working tree, and return the files that this touches."""
        return _parse_raw(self.list_paths("merge_trees", base, other, *labels))


def _parse_raw(fields: list[str]) -> list[Difference]:
    rows = ((path, *status[1:].split()) for status, path in zip(fields[::2], fields[1::2], strict=True))
    return [
        Difference(path, f"{old_mode} {old}", f"{new_mode} {new}", letter == "U")
        for path, old_mode, new_mode, old, new, letter in rows
    ]


def read_blob(blobs: Blobs, key: str) -> bytes:
    """Return a pack or a patch. Raises OahError."""
    if (content := blobs.get(key)) is None:
        raise OahError(f"the blob {key} is missing: it has expired, or the workers do not share a blob store")
    return content

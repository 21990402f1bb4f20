"""Stage a session's files with a private index, for the exchange between a lead and its children."""

import os
import shlex
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path

from oah.adapters.git.diffs import GitBaseline, GitChanges
from oah.core.model.runs.run import Run
from oah.core.model.sessions.session import Session
from oah.errors import OahError
from oah.ports.blobs import Blobs
from oah.ports.homes import PreparedHome


class Staging(GitBaseline):
    """Stages files for the exchange between a lead and its children. Implements `Shell`.

    It uses a private git index, separate from the one for the run's diff. Methods raise OahError or OSError.
    """

    _SUBDIRECTORY = "exchange"

    def __init__(self, config: GitChanges, session: Session, run: Run, place: PreparedHome, top: Path) -> None:
        super().__init__(config, session, run, place, top)
        self._journal = self._config.user.open_journal(timeout=config.timeout, own=self._own)

    @classmethod
    @contextmanager
    def open(cls, config: GitChanges, session: Session, run: Run, place: PreparedHome, top: Path) -> Generator[Staging]:
        """Yield a staging whose commands use the repository's own index and objects until they are isolated."""
        staging = cls(config, session, run, place, top)
        try:
            config.user.make_directory(staging._directory / "git")
            staging._directory.parent.chmod(0o711)
            staging._write_configuration()
            staging._env["GIT_CONFIG_GLOBAL"] = str(staging._directory / "config")
            yield staging
        finally:
            staging._journal.close()
            staging.discard()

    @property
    def top(self) -> str:
        """See `Shell`."""
        return str(self._top)

    @property
    def scratch(self) -> str:
        """See `Shell`."""
        return self._env["GIT_INDEX_FILE"]

    def isolate(self) -> Staging:
        """Let later commands use the private index and objects, and return this staging."""
        if "GIT_INDEX_FILE" not in self._env:
            self._redirect_writes()
        return self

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

    def operate[T](self, operation: Callable[..., T], *arguments: object) -> T:
        """See `Shell`."""
        return self._journal.call(operation, *arguments)


def read_blob(blobs: Blobs, key: str) -> bytes:
    """Return a pack or a patch. Raises OahError."""
    if (content := blobs.get(key)) is None:
        raise OahError(f"the blob {key} is missing: it has expired, or the workers do not share a blob store")
    return content

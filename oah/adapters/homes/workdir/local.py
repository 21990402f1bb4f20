"""Read and write the files of working directories on this host."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import IO

from oah.adapters.homes.layout import resolve_path
from oah.adapters.homes.workdir.agent_user import AgentUser
from oah.adapters.homes.workdir.file_errors import file_error
from oah.core.model.sessions.session import Session
from oah.core.model.storage.session_file import FileEntry, Upload, normalize_path
from oah.errors import Conflict, Forbidden, Unavailable
from oah.ports.homes import PreparedHome

_HELPER = Path(__file__).with_name("file_helper.py")
_TIMEOUT = timedelta(seconds=60)


@dataclass(frozen=True, slots=True, kw_only=True)
class HostDirectories:
    """Implements `LocalDirectories`.

    Attributes:
        work: The roots of the directories that belong to sessions: this host's, then the shared one.
        private: OAH's own directories, which a session with its own `cwd` cannot reach.
        limit: Maximum size of a file to read, in bytes.
    """

    work: tuple[Path, ...]
    private: tuple[Path, ...]
    limit: int
    user: AgentUser = field(default_factory=AgentUser)

    def open(self, session: Session, place: PreparedHome | None = None) -> LocalDirectory:
        """Open the session's directory. With `place`, create it first if it belongs to the session."""
        if session.cwd is not None:
            return LocalDirectory(Path(session.cwd), self.user, self.limit, self.private)
        if place is None:
            candidates = [root / session.id for root in self.work]
            if session.home is not None and session.home.generation and not any(map(os.path.isdir, candidates)):
                raise Unavailable("the session's directory is no longer on its worker", code="files_unavailable")
            return LocalDirectory(next(filter(os.path.isdir, candidates), candidates[0]), self.user, self.limit)
        if place.own_cwd:
            try:
                self.user.make_directory(Path(place.cwd))
            except OSError as error:
                raise file_error(error.errno or 0, "") from error
        return LocalDirectory(Path(place.cwd), self.user, self.limit)


@dataclass(frozen=True, slots=True)
class LocalDirectory:
    """Implements `WritableDirectory` through a helper program that runs as `user`."""

    root: Path
    user: AgentUser
    limit: int
    private: tuple[Path, ...] = ()

    def read(self, path: str, into: IO[bytes]) -> None:
        """Copy a file's content to `into`."""
        self._call("read", path, stdout=into)

    def entries(self, path: str) -> Sequence[FileEntry]:
        """List a directory."""
        return [FileEntry(*row) for row in json.loads(self._call("entries", path))]

    def write(self, upload: Upload) -> None:
        """Create or replace a file atomically."""
        self._call("write_executable" if upload.executable else "write", upload.path, stdin=upload.content)

    def _call(self, operation: str, path: str, *, stdin: bytes = b"", stdout: IO[bytes] | None = None) -> bytes:
        root, path = resolve_path(self.root), normalize_path(path, allow_root=operation == "entries")
        if any((root / path).is_relative_to(each.resolve()) for each in self.private):
            raise Forbidden(f"{path or '.'!r} is inside OAH's own data", code="file_forbidden")
        ids = ("" if each is None else str(each) for each in (self.user.uid, self.user.gid))
        argv = (
            sys.executable,
            "-I",
            "-S",
            "-X",
            "utf8",
            str(_HELPER),
            operation,
            str(root),
            path,
            str(self.limit),
            *ids,
        )
        env = {name: value for name, value in os.environ.items() if name == "LD_LIBRARY_PATH"}
        try:
            # The helper changes its user itself, because the agents' user may be unable to start this interpreter.
            result = AgentUser().run(argv, cwd=Path("/"), env=env, timeout=_TIMEOUT, stdin=stdin, stdout=stdout)
        except OSError as error:
            raise Conflict(f"{path!r} cannot be accessed: {error}", code="file_error") from error
        if result.returncode:
            raise file_error(result.returncode, path)
        return result.stdout

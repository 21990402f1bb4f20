"""Run helper programs with the agents' privileges, because agents control the files that these programs read."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from typing import IO

from oah.ports.sandbox import Sandbox


@dataclass(frozen=True, slots=True)
class AgentUser:
    """The user and group that agents run as. None keeps the worker's own."""

    uid: int | None = None
    gid: int | None = None
    sandbox: Sandbox | None = None
    offline: bool = False
    """Take the network away. Git runs the filters that an agent configures, which must not escape its host list."""

    def run(
        self,
        argv: Sequence[str],
        *,
        cwd: Path,
        env: Mapping[str, str],
        timeout: timedelta,
        own: Sequence[Path] = (),
        stdin: bytes | IO[bytes] = b"",
        stdout: IO[bytes] | None = None,
    ) -> subprocess.CompletedProcess[bytes]:
        """Run a program to its end, in a sandbox that includes the resolved paths `own`.

        Raises OSError, or TimeoutError after killing its process group.
        """
        wrapped = None if self.sandbox is None else self.sandbox.wrap(argv, cwd, own, offline=self.offline)
        uid, gid = (None, None) if wrapped else (self.uid, self.gid)
        with subprocess.Popen(
            wrapped or argv,
            cwd=cwd,
            env=env,
            stdin=subprocess.PIPE if isinstance(stdin, bytes) else stdin,
            stdout=subprocess.PIPE if stdout is None else stdout,
            stderr=subprocess.PIPE,
            start_new_session=True,
            user=uid,
            group=gid,
            extra_groups=() if uid is not None and os.getuid() == 0 else None,
            umask=0o022,
        ) as process:
            try:
                data = stdin if isinstance(stdin, bytes) else None
                output, errors = process.communicate(data, timeout=timeout.total_seconds())
            except subprocess.TimeoutExpired:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
                raise TimeoutError(f"{argv[0]} took more than {timeout.total_seconds():g} s") from None
        return subprocess.CompletedProcess(argv, process.returncode, output or b"", errors)

    def make_directory(self, path: Path) -> None:
        """Create a directory for this user inside one that belongs to the worker. Raises OSError."""
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        if self.uid is not None:
            path.parent.chmod(0o711)
        self.give(path)

    def give(self, target: Path | int) -> None:
        """Make this user the owner of a path or an open file. Raises OSError."""
        if self.uid is not None:
            os.chown(target, self.uid, -1 if self.gid is None else self.gid)

    def give_tree(self, top: Path) -> None:
        """Make this user the owner of everything below a directory. Raises OSError.

        An entry that the user already owns is left alone, because git and snapshots would take it for changed.
        """
        for directory, subdirectories, files in os.walk(top, topdown=False) if self.uid is not None else ():
            for path in (f"{directory}/{name}" for name in (*subdirectories, *files)):
                status = os.lstat(path)
                if status.st_uid != self.uid or self.gid not in (None, status.st_gid):
                    self.give_link(path)

    def give_link(self, path: str) -> None:
        """Make this user the owner of a path, without following a link. Raises OSError."""
        if self.uid is not None:
            os.lchown(path, self.uid, -1 if self.gid is None else self.gid)

"""State files that list a local pool's desired and running workers.

The controller writes the desired workers and the supervisor writes the running ones. They never communicate directly,
so either can restart. Files are replaced atomically, and changes to the desired state take a lock and check its
version.
"""

import contextlib
import json
import os
import time
from collections.abc import Generator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import quote

from oah.errors import Conflict, Unavailable
from oah.files import locks
from oah.files.atomic import write_atomic

SUPERVISOR_LOCK_FILE = "supervisor.lock"
"""Lock file held for the supervisor's lifetime. The kernel releases it however the process exits."""


@dataclass(frozen=True, slots=True)
class DesiredWorkers:
    """The desired workers of a pool. Workers are named `<prefix>-<number>`, starting at 1."""

    members: tuple[str, ...] = ()
    version: int = 0
    prefix: str = "worker"
    host: str | None = None


@dataclass(slots=True)
class PoolStateFile:
    """One pool's state files, in the data directory shared by the controller and the supervisor."""

    data_dir: Path
    pool: str
    _held: int | None = field(default=None, repr=False)

    @property
    def directory(self) -> Path:
        """The directory that holds the pool's files."""
        return self.data_dir / "pools" / quote(self.pool, safe="")

    # Used by both processes

    def read(self) -> DesiredWorkers:
        """Read the desired state. Raises Unavailable if the file is missing or invalid."""
        document = self._read_json("roster.json")
        try:
            return DesiredWorkers(
                tuple(document["members"]), int(document["version"]), str(document["prefix"]), document.get("host")
            )
        except (KeyError, TypeError, ValueError) as error:
            raise Unavailable(
                f"{self.directory / 'roster.json'} is not a valid supervisor state file", code="no_roster"
            ) from error

    def running(self) -> dict[str, int]:
        """Return the PIDs of supervised workers by name, including workers that are stopping."""
        try:
            return {str(name): int(pid) for name, pid in self._read_json("running.json").items()}
        except Unavailable, AttributeError, TypeError, ValueError:
            return {}

    # Used by the controller

    def has_supervisor(self) -> bool:
        """Return whether a supervisor is running."""
        with self._try_lock(SUPERVISOR_LOCK_FILE, shared=True) as free:
            return not free

    def update_members(self, entry: DesiredWorkers, members: Sequence[str]) -> None:
        """Replace the desired workers. Raises Conflict if the file has changed since `entry` was read."""
        with self._write_lock():
            if self.read().version != entry.version:
                raise Conflict(
                    f"the supervisor state of pool '{self.pool}' was modified concurrently", code="roster_changed"
                )
            self._write_desired(entry, members, version=entry.version + 1)

    # Used by the supervisor

    def supervise(self, count: int, *, prefix: str, host: str) -> DesiredWorkers:
        """Take the supervisor lock and set the desired state to `count` workers.

        Raises Conflict if the lock is held.
        """
        self.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = locks.open_lock_file(self.directory / SUPERVISOR_LOCK_FILE)
        if not _retry_lock(descriptor, tries=20):
            os.close(descriptor)
            raise Conflict(f"pool '{self.pool}' already has a supervisor in this data directory", code="supervised")
        self._held = descriptor
        with self._write_lock():
            try:
                version = self.read().version
            except Unavailable:
                version = 0
            names = [f"{prefix}-{number}" for number in range(1, count + 1)]
            self.write_running({})
            self._write_desired(DesiredWorkers(prefix=prefix, host=host), names, version=version + 1)
        return self.read()

    def write_running(self, pids: Mapping[str, int]) -> None:
        """Record the running workers and their PIDs."""
        self._write("running.json", dict(pids))

    def close(self) -> None:
        """Release the supervisor lock."""
        if self._held is not None:
            os.close(self._held)
            self._held = None

    # File access

    def _read_json(self, name: str) -> Any:
        try:
            return json.loads((self.directory / name).read_bytes())
        except (OSError, ValueError) as error:
            raise Unavailable(
                f"pool '{self.pool}' has no supervisor on this machine",
                code="no_roster",
                hint="run `oah up --workers MIN..MAX` or `oah worker supervise` with the controller's data directory",
            ) from error

    def _write_desired(self, entry: DesiredWorkers, members: Sequence[str], *, version: int) -> None:
        document = {"members": list(members), "version": version, "prefix": entry.prefix, "host": entry.host}
        self._write("roster.json", document)

    def _write(self, name: str, document: object) -> None:
        write_atomic(self.directory / name, json.dumps(document))

    @contextlib.contextmanager
    def _write_lock(self) -> Generator[None]:
        with self._try_lock("roster.lock", tries=100) as locked:
            if not locked:
                raise Unavailable(f"the supervisor state of pool '{self.pool}' is locked", code="roster_locked")
            yield

    @contextlib.contextmanager
    def _try_lock(self, name: str, *, shared: bool = False, tries: int = 1) -> Generator[bool]:
        try:
            descriptor = locks.open_lock_file(self.directory / name)
        except OSError:
            yield True  # the pool's directory has not been created yet
            return
        try:
            yield _retry_lock(descriptor, shared=shared, tries=tries)
        finally:
            os.close(descriptor)


def _retry_lock(descriptor: int, *, shared: bool = False, tries: int) -> bool:
    for number in range(tries):
        if number:
            time.sleep(0.02)
        if locks.try_lock(descriptor, shared=shared):
            return True
    return False

"""Valkey and PostgreSQL servers with adjustable wall clocks, using libfaketime."""

from __future__ import annotations

import os
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from oah.testing import processes
from tests.support.servers_redis import RealServer, valkey_binary
from tests.support.servers_sql import PostgresServer, create_handle
from tests.support.waiting import eventually


def faketime() -> str:
    """Return the path of libfaketime. Fail if it is not installed."""
    found = next(Path("/usr/lib").rglob("libfaketime.so.1"), None)
    assert found is not None, "libfaketime.so.1 is missing: install Debian's libfaketime"
    return str(found)


class Shift:
    """Adjustable clock offset for processes started with `env`."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.set(0)
        self._path.chmod(0o644)
        self.env = {
            "LD_PRELOAD": faketime(),
            "FAKETIME_TIMESTAMP_FILE": str(path),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        }

    def set(self, seconds: float) -> None:
        """Set the offset in seconds."""
        fresh = self._path.with_suffix(".new")
        fresh.write_text(f"{seconds:+g}s\n")
        fresh.chmod(0o644)
        fresh.rename(self._path)  # Rename atomically so that readers never see a partial file.


class ShiftedRedis(RealServer):
    """Valkey server with an adjustable clock offset."""

    def __init__(self) -> None:
        # Debian's Redis cannot start under libfaketime: its allocator reads the time before the library is ready.
        super().__init__("valkey", valkey_binary())
        self._shift = Shift(self.directory / "shift")
        self.env = self._shift.env

    def shift(self, seconds: float) -> None:
        """Set the clock offset in seconds."""
        self._shift.set(seconds)

    def off_by(self) -> float:
        """Measure the server's clock offset in seconds."""
        seconds, micros = self.client().time()
        return float(seconds + micros / 1e6 - time.time())


class ShiftedPostgres(PostgresServer):
    """Restartable PostgreSQL server with an adjustable clock offset."""

    def __init__(self, directory: Path) -> None:
        super().__init__(create_handle(directory), directory)
        self._shift = Shift(directory / "shift")

    def start(self) -> None:
        """Start the server under libfaketime."""
        before = {name: os.environ.get(name) for name in self._shift.env}
        os.environ.update(self._shift.env)
        try:
            self.handle.ensure_postgres_running()
        finally:
            for name, value in before.items():
                os.environ.pop(name) if value is None else os.environ.update({name: value})

    def end(self, number: signal.Signals) -> None:
        """Signal the server and wait for it to exit. SIGINT is a fast shutdown, and SIGQUIT simulates a crash."""
        pid = self.handle.get_pid()
        os.kill(pid, number)
        eventually(lambda: not processes.alive(pid), within=20, description="PostgreSQL is gone")

    def shift(self, seconds: float) -> None:
        """Set the clock offset in seconds."""
        self._shift.set(seconds)

    def end_sessions(self) -> None:
        """Terminate every client but this one."""
        with self.connect("postgres") as connection:
            connection.execute(
                "SELECT pg_terminate_backend(pid) FROM pg_stat_activity"
                " WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"
            )


@contextmanager
def shifted_postgres() -> Iterator[ShiftedPostgres]:
    """Run a temporary server with a migrated template database."""
    directory = Path(tempfile.mkdtemp(prefix="oah-pf-"))
    directory.chmod(0o755)
    server = ShiftedPostgres(directory)
    try:
        server.initialize()
        yield server
    finally:
        server.handle.cleanup()
        with suppress(OSError):
            shutil.rmtree(directory)

"""Valkey, PostgreSQL and Python processes with adjustable wall clocks, using libfaketime."""

import os
import time
from pathlib import Path
from unittest.mock import patch

from tests.support.servers.servers_redis import RealServer, valkey_binary
from tests.support.servers.servers_sql import PostgresServer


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
        fresh.write_text(f"{seconds:+f}s\n")
        fresh.chmod(0o644)
        fresh.rename(self._path)  # Rename atomically so that readers never see a partial file.


_PYTHON_STARTUP = """
import os, select, time

time.sleep = lambda seconds: select.select([], [], [], seconds) and None
os.environ.pop("LD_PRELOAD", None)
"""
"""libfaketime breaks the system call behind `time.sleep`, so the processes that this one starts keep the real time."""


def shift_python(directory: Path, *, days: int) -> dict[str, str]:
    """Return the variables that shift a Python process's wall clock. Files keep their real times."""
    directory.mkdir(exist_ok=True)
    (directory / "sitecustomize.py").write_text(_PYTHON_STARTUP)
    shift = {"LD_PRELOAD": faketime(), "FAKETIME": f"{days:+}d", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
    return {**shift, "NO_FAKE_STAT": "1", "PYTHONPATH": str(directory)}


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
    """PostgreSQL server with an adjustable clock offset.

    Use it only where a crash of the server is one of the expected faults. PostgreSQL reads the clock in a signal
    handler, where libfaketime allocates memory. That occasionally corrupts the heap.
    """

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self._shift = Shift(directory / "shift")

    def start(self) -> None:
        """Start the server under libfaketime."""
        with patch.dict(os.environ, self._shift.env):
            super().start()

    def shift(self, seconds: float) -> None:
        """Set the clock offset in seconds."""
        self._shift.set(seconds)

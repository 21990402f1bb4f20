"""Allow only one `oah up` per data directory, since two would keep restarting the same workers."""

import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from oah.errors import Conflict
from oah.files import locks

LOCK_FILENAME = "up.lock"


@contextmanager
def instance_lock(data_dir: Path) -> Generator[int]:
    """Lock the data directory until the block or the process ends, and yield the descriptor of the lock.

    Raises `Conflict` (`already_up`).
    """
    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    descriptor = locks.open_lock_file(data_dir / LOCK_FILENAME)
    try:
        if not locks.try_lock(descriptor):
            holder = os.read(descriptor, 32).decode("ascii", "replace").strip() or "unknown"
            raise Conflict(
                f"oah up is already running on {data_dir} (pid {holder})",
                code="already_up",
                hint="use that instance, or choose another directory with --data-dir",
            )
        os.ftruncate(descriptor, 0)
        os.write(descriptor, f"{os.getpid()}\n".encode())
        yield descriptor
    finally:
        os.close(descriptor)

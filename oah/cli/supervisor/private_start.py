"""Prepare the process of a private server: its settings, its log and a new project's database."""

from __future__ import annotations

import json
import os
import socket
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from oah.adapters.sql.store import open_store
from oah.bootstrap.isolation.hardening import hide_process, secure_data_dir
from oah.cli.supervisor.worker_process import lock_free_name
from oah.settings import Settings
from oah.settings.loading import load


def start(connection: socket.socket) -> None:
    """Read the configuration from the command that has started this process, and serve. Raises OahError."""
    hide_process()
    with connection.makefile("rb") as lines:  # The command sends nothing else until it has been greeted.
        config = json.loads(lines.readline())
    os.environ.update(config["variables"])
    data_dir = Path(os.environ["OAH_DATA_DIR"])
    name, log_lock = lock_free_name(data_dir, "exec-{}.log")
    os.dup(log_lock.fileno())  # The lock lasts until the exit, which `oah data` waits for.
    log_lock.close()
    with (data_dir / f"{name}.log").open("wb") as log:
        for descriptor in (sys.stdout.fileno(), sys.stderr.fileno()):
            os.dup2(log.fileno(), descriptor)
    settings = load({})
    with _create_schema_meanwhile(settings):
        from oah.cli.supervisor.private_process import serve
    serve(settings, config, connection)


@contextmanager
def _create_schema_meanwhile(settings: Settings) -> Iterator[None]:
    """Create a new project's schema in a child process, and wait for that at the end of the block."""
    if settings.database_url is not None or (settings.data_dir / "oah.db").exists():
        yield
        return
    secure_data_dir(settings)
    child = os.fork()  # There is no other thread yet.
    if not child:
        try:
            with closing(open_store(settings.database)) as store:
                store.migrate()
        finally:
            os._exit(0)  # The server migrates too, and reports any error.
    try:
        yield
    finally:
        with suppress(ChildProcessError):  # The command's caller may ignore SIGCHLD.
            os.waitpid(child, 0)

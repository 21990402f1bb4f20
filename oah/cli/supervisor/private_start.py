"""Prepare the process of a private server: its settings and its log."""

import json
import os
import socket
import sys
from pathlib import Path

from oah.cli.supervisor.private_process import serve
from oah.cli.supervisor.worker_process import lock_free_name
from oah.resources.hardening import hide_process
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
    serve(load({}), config, connection)

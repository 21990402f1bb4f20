"""End the use of a data directory before it is moved, repaired or deleted."""

from __future__ import annotations

import fcntl
import os
from pathlib import Path

import click

from oah.cli.errors import print_warning
from oah.cli.supervisor.control import SupervisorLink
from oah.cli.supervisor.instance_lock import LOCK_FILENAME
from oah.errors import Conflict
from oah.files import locks


def vacate(data_dir: Path) -> None:
    """Stop the private servers once their commands have finished. Raises Conflict if another server is running."""
    from oah.adapters.agents.host.sandbox.session_roots import scatter_unpinned
    from oah.adapters.embedded.private import stop_if_unused

    in_use = Conflict(f"a server is using {data_dir}", hint="stop it first, for example with `oah down`")
    if locks.is_locked(data_dir / LOCK_FILENAME):
        raise in_use
    _stop_private_servers(data_dir)
    has_database_open = _has_database_open(data_dir)
    if has_database_open or any(map(locks.is_locked, data_dir.glob("workers/*/lock"))) or not stop_if_unused(data_dir):
        raise in_use
    for failure in scatter_unpinned(os.path.realpath(data_dir)):
        raise failure


def stop_server(link: SupervisorLink) -> None:
    """Stop a supervisor, and wait until it has exited."""
    if link.stop(wait=True):
        print_warning("unfinished runs have returned to their queues; continue with `oah exec --follow` or `oah up`")


def _stop_private_servers(data_dir: Path) -> None:
    logs = list(filter(locks.is_locked, data_dir.glob("exec-*.log")))  # Each private server locks its log.
    if logs:
        click.echo("stopping the private server, once the commands that use it have ended", err=True)
    if (link := SupervisorLink.connect(data_dir)) is not None:
        stop_server(link)
    for log in logs:
        with log.open("rb") as file:
            locks.lock(file, shared=True)


def _has_database_open(data_dir: Path) -> bool:
    """Look for SQLite's record locks, which are independent of file locks."""
    try:
        with (data_dir / "oah.db-shm").open("r+b") as file:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except FileNotFoundError:
        pass
    return False

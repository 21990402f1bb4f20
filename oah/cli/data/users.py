"""End the use of a data directory before it is moved, repaired or deleted."""

import fcntl
import os
from collections.abc import Callable
from pathlib import Path

import click

from oah.cli.errors import print_warning
from oah.cli.supervisor.control import SupervisorLink, revoke_token
from oah.cli.supervisor.instance_lock import LOCK_FILENAME
from oah.errors import Conflict
from oah.files import locks
lazy from oah.adapters.agents.host.sandbox.session_roots import scatter_unpinned
lazy from oah.adapters.embedded.private import stop_if_unused


def vacate(data_dir: Path) -> None:
    """Stop the private servers once their commands have finished. Raises Conflict if another server is running."""
    in_use = Conflict(f"a server is using {data_dir}", hint="stop it first, for example with `oah down`")
    if locks.is_locked(data_dir / LOCK_FILENAME):
        raise in_use
    if _list_server_logs(data_dir):
        click.echo("stopping the private server, once the commands that use it have ended", err=True)
    stop_servers(data_dir)
    has_database_open = _has_database_open(data_dir)
    if has_database_open or has_workers(data_dir) or not stop_if_unused(data_dir):
        raise in_use
    for failure in scatter_unpinned(os.path.realpath(data_dir)):
        raise failure


def has_workers(data_dir: Path) -> bool:
    """Return whether a worker is running on the directory."""
    return any(map(locks.is_locked, data_dir.glob("workers/*/lock")))


def stop_servers(data_dir: Path, announce: Callable[[str], object] = str) -> bool:
    """Stop `oah up` and all private servers on the directory, and wait for their exit. Return whether any was running.

    `announce` gets a description of each step.
    """
    link = SupervisorLink.connect(data_dir)
    logs = _list_server_logs(data_dir)
    # Only the newest server has the socket. An earlier one lives only while it has commands or runs.
    earlier = len(logs) - (link is not None and link.fingerprint is not None)
    interrupted = False
    if link is not None:
        announce(f"stopping the server at {link.url}")
        interrupted = link.stop(wait=True)
    if earlier > 0 and not locks.is_locked(data_dir / LOCK_FILENAME):
        announce(f"stopping {earlier} earlier server(s)")
        revoke_token(data_dir)
    for log in logs:
        with log.open("rb") as file:
            locks.lock(file, shared=True)
    if interrupted or earlier > 0:
        runs = "unfinished runs" if interrupted else "any unfinished runs"
        print_warning(
            f"{runs} have returned to their queues, and `oah run list --status queued` shows them;"
            " continue each with `oah exec --follow --session ID`, or all with `oah up`"
        )
    return link is not None or bool(logs)


def _list_server_logs(data_dir: Path) -> list[Path]:
    """Return the log of each running private server. A server holds a lock on its log while it runs."""
    return list(filter(locks.is_locked, data_dir.glob("exec-*.log")))


def _has_database_open(data_dir: Path) -> bool:
    """Return whether any process has the data directory's SQLite database open.

    This tests SQLite's record locks, which are independent of file locks.
    """
    try:
        with (data_dir / "oah.db-shm").open("r+b") as file:
            fcntl.lockf(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except FileNotFoundError:
        pass
    return False

"""Let a command declare what it needs from a project's private server.

Without a declaration, a command works on the stored data: it uses the running private server, or starts one if the
project has private data.
"""

from collections.abc import Callable
from enum import Flag, auto

import click

_ATTRIBUTE = "server_needs"


class Need(Flag):
    """What a CLI command needs from a private server, beyond access to the stored data."""

    DATA = 0
    NEW_DATA = auto()
    """The command may be the project's first command, so it creates the data."""
    STATUS = auto()
    """The command reports on the server itself. A script may use it to wait for a server of its own."""
    SESSION_WORKER = auto()
    """The session in the command's argument `session_id` needs a worker until the command ends."""
    WORKERS = auto()
    """The command leaves runs behind, so the server stays and executes the runs of all sessions."""
    LASTING_SERVER = auto()
    """The command's effect lasts only while a server is running."""
    OWN_SESSIONS = auto()
    """Unless it names another session, the command works on the project's own ones, even after a login."""
    LOCAL_SERVERS = auto()
    """The command acts on this machine's servers, so the commands that it suggests must pass over a login."""


def needs[F: Callable[..., object]](need: Need, *, with_option: str | None = None) -> Callable[[F], F]:
    """Declare a command's needs, which may depend on an option. Place this below the decorator of the command."""

    def declare(callback: F) -> F:
        setattr(callback, _ATTRIBUTE, (need, with_option))
        return callback

    return declare


def read_needs(context: click.Context) -> Need:
    """Return the needs of the invoked command. With `--dry-run`, it only reads."""
    declared: tuple[Need, str | None] = getattr(context.command.callback, _ATTRIBUTE, (Need.DATA, None))
    need, option = declared
    only_reads = context.params.get("dry_run") or (option and not context.params.get(option))
    return need & Need.OWN_SESSIONS if only_reads else need

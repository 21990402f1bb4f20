"""The process of a private server. See `oah.cli.supervisor.private_launch`."""

from __future__ import annotations

import json
import os
import socket
import sys
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from typing import Any

import click

from oah.cli.errors import OneLineErrors
from oah.errors import OahError
from oah.runtime.gc_tuning import pause_gc


@click.command(cls=OneLineErrors)
@click.argument("data_dir", expose_value=False)  # It identifies the process for `ps`.
def main() -> None:
    """Read the configuration from standard input, and run the server."""
    config = json.load(sys.stdin)
    os.environ.update(config["variables"])
    for descriptor in config["descriptors"]:
        os.set_inheritable(descriptor, False)  # noqa: FBT003 - positional-only argument
    with pause_gc():
        _run(config)
    sys.stderr.flush()
    os._exit(0)  # A command waits for the exit, and freeing all modules takes long.


def _run(config: Mapping[str, Any]) -> None:
    from oah.adapters.embedded.private import stop_if_unused
    from oah.bootstrap.hardening import hide_process
    from oah.bootstrap.private_server import EmbeddedServer
    from oah.cli.connection import load_settings
    from oah.cli.supervisor.control_server import ControlServer
    from oah.cli.supervisor.grants import GrantReader, Grants
    from oah.cli.supervisor.local_api import LocalApi
    from oah.cli.supervisor.log_output import InterruptCounter
    from oah.cli.supervisor.stack import StackPlan
    from oah.cli.supervisor.supervisor import Supervisor
    from oah.cli.supervisor.worker_process import WORKER_NAMES, lock_free_name
    from oah.core.policy.sessions.supervision import WithCommand

    hide_process()
    interrupts = InterruptCounter()
    interrupts.install()
    settings = load_settings()
    data_dir = settings.data_dir
    _, first_command, *listener = config["descriptors"]
    name, name_lock = lock_free_name(data_dir, WORKER_NAMES)
    with name_lock, ExitStack() as cleanup:
        cleanup.callback(stop_if_unused, data_dir)
        server = EmbeddedServer(settings, name, find_grant=lambda each: supervisor.find_grant(each))  # noqa: PLW0108
        cleanup.callback(server.stop)
        api = LocalApi(StackPlan(data_dir, port=settings.api_port))
        grants = Grants(GrantReader(data_dir, dict(os.environ), api.get_session))
        supervisor: Supervisor = Supervisor(
            WithCommand(), data_dir=data_dir, token=config["token"], api=api, grants=grants, worker=server
        )
        server.start()
        control = ControlServer(supervisor, lambda: {"url": settings.api_url, "fingerprint": config["fingerprint"]})
        control.adopt(socket.socket(fileno=first_command))
        for descriptor in listener:
            control.accept(socket.socket(fileno=descriptor), config["token"])
        if config["with_worker"]:
            with suppress(OahError):  # The command gets the error when it asks for the worker.
                server.start_worker()
        supervisor.run(lambda: not interrupts.count and server.is_alive())


if __name__ == "__main__":
    main()

"""Run a private server until its supervisor ends it."""

import os
import socket
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from oah.adapters.embedded.private import leave
from oah.bootstrap.private_server import EmbeddedServer
from oah.cli.supervisor.caller_key_cache import CallerKeyCache, CallerKeyReader
from oah.cli.supervisor.control import listen
from oah.cli.supervisor.control_server import ControlServer
from oah.cli.supervisor.local_api import LocalApi
from oah.cli.supervisor.log_output import InterruptCounter
from oah.cli.supervisor.stack import StackPlan
from oah.cli.supervisor.supervisor import Supervisor
from oah.cli.supervisor.worker_process import WORKER_NAMES, lock_free_name
from oah.core.policy.providers.caller_keys import CallerKeys
from oah.core.policy.sessions.supervision import Ending, WithCommand
from oah.errors import OahError
from oah.runtime.running_stack import read_published_settings
from oah.settings import Settings


def serve(settings: Settings, config: Mapping[str, Any], connection: socket.socket) -> None:
    """Serve the command that has started this process, and later ones. Raises OahError."""

    def find_caller_keys(session_id: str) -> CallerKeys | None:
        return supervisor.find_caller_keys(session_id)

    interrupts = InterruptCounter()
    interrupts.install()
    data_dir = settings.data_dir
    name, name_lock = lock_free_name(data_dir, WORKER_NAMES)
    with name_lock, ExitStack() as cleanup:
        cleanup.callback(leave, data_dir)
        server = EmbeddedServer(settings, name, find_caller_keys=find_caller_keys, has_prompt=config["with_worker"])
        cleanup.callback(server.stop)
        server.start()
        listener, token = _listen(data_dir)
        api = LocalApi(StackPlan(data_dir, port=settings.api_port))
        key_cache = CallerKeyCache(CallerKeyReader(data_dir, dict(os.environ), api.get_session))
        supervisor = Supervisor(
            WithCommand(), data_dir=data_dir, token=token, api=api, key_cache=key_cache, worker=server
        )
        control = ControlServer(supervisor, lambda: {"url": settings.api_url, "fingerprint": config["fingerprint"]})
        if not config["with_worker"]:
            _recover_runs(server, api)
        control.adopt(connection)
        if listener is not None and token is not None:
            control.accept(listener, token)
        if config["with_worker"]:
            with suppress(OahError):  # The command gets the error when it asks for the worker.
                server.start_worker()

        def is_healthy() -> bool:
            if not _has_directory():
                supervisor.end(Ending.STOPPED)
            return not interrupts.count and server.is_alive()

        supervisor.run(is_healthy)


def _recover_runs(server: EmbeddedServer, api: LocalApi) -> None:
    """Start the worker if a killed server may have left runs. It recovers them, so the command sees their state."""
    with suppress(OahError):  # A command that needs the worker gets the error.
        if api.has_executing_runs():
            server.start_worker()
            server.wait_ready()


def _has_directory() -> bool:
    """Return whether the working directory still exists. No caller's keys could be read without it."""
    try:
        return bool(os.getcwd())
    except FileNotFoundError:
        return False


def _listen(data_dir: Path) -> tuple[socket.socket, str] | tuple[None, None]:
    """Listen on the data directory's control socket, and return it with its token.

    Returns two Nones if `oah up` is running, whose workers need that socket, or if the file system has no sockets.
    """
    with suppress(OSError):
        if not read_published_settings(data_dir):
            return listen(data_dir)
    return None, None

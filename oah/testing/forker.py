"""Fork server behind `oah.testing.nursery`, started as `python -m oah.testing.forker FD`.

It preloads OAH's modules, forks for each request on the socket FD, and exits when the socket closes. It does no other
work, because forking is safe only with a single thread and no other open resources.
"""

from __future__ import annotations

import contextlib
import gc
import importlib
import os
import socket
import sys
from collections.abc import Sequence
from typing import Any

from oah.adapters.agents.profiles import read_catalogue
from oah.cli import child
from oah.testing.nursery import receive, send

WARM = (
    "oah.cli.main",
    "oah.cli.commands.admin.controllers",
    "oah.cli.commands.fleet.workers",
    "oah.api.app",
    "oah.bootstrap.api",
    "oah.bootstrap.controller",
    "oah.bootstrap.gateway",
    "oah.bootstrap.worker",
    "oah.adapters.rq.queue",
)
LATER = (
    "alembic.command",
    "anyio._backends._asyncio",
    "encodings.ascii",
    "encodings.idna",
    "stringprep",
    "uvicorn.lifespan.on",
    "uvicorn.loops.auto",
    "uvicorn.protocols.http.auto",
    "uvicorn.protocols.websockets.websockets_sansio_impl",
)
"""Modules that are normally imported lazily but that most processes need soon after starting."""


def serve(channel: socket.socket) -> tuple[dict[str, Any], list[int]] | None:
    """Handle requests until the socket closes, then return None.

    In a forked child, return its request and descriptors.
    """
    while (received := receive(channel)) is not None:
        message, descriptors = received
        if "reap" in message:
            _, status = os.waitpid(message["reap"], 0)
            send(channel, {"code": os.waitstatus_to_exitcode(status)})
            continue
        pid = os.fork()
        if pid == 0:
            channel.close()
            return message, descriptors
        for each in descriptors:
            os.close(each)
        send(channel, {"pid": pid})
    return None


def become(message: dict[str, Any], descriptors: Sequence[int]) -> None:
    """Give a forked child its own Unix session, output, working directory, environment and arguments."""
    output, lifeline = descriptors
    os.setsid()
    os.dup2(output, 1)
    os.dup2(output, 2)
    os.close(output)
    os.chdir(message["cwd"])
    os.environ.clear()
    os.environ.update(message["env"])
    sys.argv = [child.__file__, str(lifeline), *message["words"]]
    gc.enable()


def main() -> None:
    """Preload modules and serve fork requests. Each child runs `oah.cli.child`."""
    gc.disable()
    for name in WARM:
        importlib.import_module(name)
    for name in LATER:
        with contextlib.suppress(ImportError):  # availability depends on the platform and version
            importlib.import_module(name)
    read_catalogue()  # This caches the built-in profiles.
    gc.freeze()
    request = serve(socket.socket(fileno=int(sys.argv[1])))
    if request is not None:
        become(*request)
        child.main()


if __name__ == "__main__":
    main()

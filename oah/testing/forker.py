"""The process behind `oah.testing.nursery`, started as `python -m oah.testing.forker FD`.

It preloads the modules of all of OAH's processes. It then forks for each connection that arrives as a descriptor on the
socket FD, and exits when that socket closes.
"""

import socket
import sys

from oah.cli import child
from oah.cli.preloader.fork_server import ForkServer, become, preload
from oah.cli.preloader.messages import receive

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


def _accept(channel: socket.socket) -> socket.socket | None:
    _, descriptors, _, _ = socket.recv_fds(channel, 1, 1)
    return socket.socket(fileno=descriptors[0]) if descriptors else None


def main() -> None:
    """Preload modules and serve fork requests. Each child runs `oah.cli.child`."""
    preload(WARM)
    channel = socket.socket(fileno=int(sys.argv[1]))
    connection = ForkServer(channel, lambda: _accept(channel)).serve()
    if connection is None or (received := receive(connection)) is None:
        return
    request, (output, lifeline) = received
    become(connection, request, {1: output, 2: output})
    sys.argv = [child.__file__, str(lifeline), *request["words"]]
    child.main()


if __name__ == "__main__":
    main()

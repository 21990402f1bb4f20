"""Apply a request deadline to the Kubernetes client, so that a slow API server cannot cost the leader its lease."""

from __future__ import annotations

from typing import Any

import httpcore2
import httpx2

from oah.adapters.http.deadline import Deadline, DeadlineBackend
from oah.errors import Broken


def install_deadline(client: httpx2.Client, deadline: Deadline) -> None:
    """Apply the deadline to all connections of a client that has not been used yet.

    This sets private attributes, because the library has no public way to replace the network backend.
    """
    for transport in (client._transport, *client._mounts.values()):
        if isinstance(transport, httpx2.HTTPTransport):
            pool: Any = transport._pool
            if not hasattr(pool, "_network_backend"):
                raise Broken(
                    "this version of httpcore2 is not supported", hint="install with --constraint constraints.txt"
                )
            pool._network_backend = DeadlineBackend(deadline, httpcore2)

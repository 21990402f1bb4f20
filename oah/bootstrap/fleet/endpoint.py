"""Assemble the private endpoint of a standalone or embedded worker."""

import secrets
import socket
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from oah.adapters.agents.terminal.live_view import LiveViewRegistry
from oah.adapters.websocket.server import open_server
from oah.bootstrap.storage.workdir import build_host_directories
from oah.resources.process import ProcessResources
from oah.runtime.listeners import format_address
from oah.runtime.probe import ProbeRoutes
from oah.worker.attach.files import FileServer
from oah.worker.attach.server import AttachServer

_WILDCARD_HOSTS = ("0.0.0.0", "::", "")


class PrivateEndpoint:
    """A worker's endpoint server, with its terminal registry and bearer token."""

    def __init__(
        self,
        resources: ProcessResources,
        *,
        host: str,
        port: int,
        reasons: Callable[[], Sequence[str]],
        stuck: Callable[[], Sequence[str]] = list,
        pages: Mapping[str, Callable[[], Any]] | None = None,
    ) -> None:
        self.terminals = LiveViewRegistry()
        self.token = secrets.token_urlsafe(32)
        self._advertise = resources.settings.worker.advertise
        self.component = AttachServer(
            host=host,
            port=port,
            token=self.token,
            pages=ProbeRoutes(reasons=reasons, metrics=resources.telemetry.exposition, pages=pages, stuck=stuck),
            terminals=self.terminals,
            serve_files=FileServer(resources.store.sessions, build_host_directories(resources.settings)),
            open_server=open_server,
            clock=resources.clock,
            telemetry=resources.telemetry,
        )

    def address(self) -> str | None:
        """Return the `host:port` to advertise in the registry, or None before the server is listening."""
        bound = self.component.address
        if bound is None:
            return None
        host = self._advertise or (_resolve_local_address() if bound[0] in _WILDCARD_HOSTS else bound[0])
        return format_address(host, bound[1])


def _resolve_local_address() -> str:
    """Return the IP address of this host or pod, or its host name if that does not resolve."""
    name = socket.gethostname()
    try:
        return socket.gethostbyname(name)
    except OSError:
        return name

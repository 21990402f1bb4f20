"""The interface through which a connection uses the gateway's shared state."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, Protocol

from oah.gateway.access import GatewayAuthenticator
from oah.gateway.attention import ClientWatchlist
from oah.gateway.desk import MailboxHandler
from oah.gateway.mail import AsyncMailboxService
from oah.gateway.rules import GatewayConfig
from oah.gateway.switch import SubjectRouter
from oah.ports.store import RunFence
from oah.ports.telemetry import Telemetry


class ConnectionContext(Protocol):
    """The parts of `ServerState` that a connection needs."""

    name: str
    rules: GatewayConfig
    auth: GatewayAuthenticator
    watchlist: ClientWatchlist[Any]  # Any avoids a circular import of Connection
    handler: MailboxHandler
    router: SubjectRouter
    telemetry: Telemetry
    loop: asyncio.AbstractEventLoop

    @property
    def now(self) -> Callable[[], float]: ...

    @property
    def mail(self) -> AsyncMailboxService: ...

    # `connection` is typed as Any to avoid a circular import of Connection.
    def add_connection(self, connection: Any) -> None: ...
    def remove_connection(self, connection: Any, reason: str) -> None: ...
    def adjust_subscription_count(self, change: int) -> None: ...
    def count_run_connections(self, run: RunFence) -> int: ...

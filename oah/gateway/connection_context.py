"""The interface through which a connection uses the gateway's shared state."""

import asyncio
from collections.abc import Callable
from typing import Any, Protocol

from oah.gateway.auth import GatewayAuthenticator
from oah.gateway.config import GatewayConfig
from oah.gateway.mailboxes.async_service import AsyncMailboxService
from oah.gateway.mailboxes.handler import MailboxHandler
from oah.gateway.pubsub.router import SubjectRouter
from oah.gateway.slow_clients import ClientWatchlist
from oah.ports.store.protocol import RunFence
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

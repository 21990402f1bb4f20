"""What all connections of a gateway share, as a connection sees it."""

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
    """What all connections share."""

    name: str
    rules: GatewayConfig
    auth: GatewayAuthenticator
    watchlist: ClientWatchlist[Any]  # of connections, which import this module
    handler: MailboxHandler
    router: SubjectRouter
    telemetry: Telemetry
    loop: asyncio.AbstractEventLoop

    @property
    def now(self) -> Callable[[], float]: ...

    @property
    def mail(self) -> AsyncMailboxService: ...

    # A connection, which imports this module.
    def add_connection(self, connection: Any) -> None: ...
    def remove_connection(self, connection: Any, reason: str) -> None: ...
    def adjust_subscription_count(self, change: int) -> None: ...
    def count_run_connections(self, run: RunFence) -> int: ...

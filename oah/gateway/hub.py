"""What the connections of one gateway share, put together."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from oah.gateway import frames
from oah.gateway.access import GatewayAuthenticator
from oah.gateway.attention import ClientWatchlist
from oah.gateway.connection import Connection
from oah.gateway.desk import MailboxHandler
from oah.gateway.groups import QueueGroups
from oah.gateway.mail import AsyncMailboxService
from oah.gateway.requests import MailboxRequests
from oah.gateway.rules import GatewayConfig
from oah.gateway.sender import BatchWriter
from oah.gateway.switch import SubjectRouter
from oah.ports.clock import Ids
from oah.ports.store import RunFence


class ServerState:
    """One of the process; made in the loop's thread and for it."""

    def __init__(
        self, *, mail: AsyncMailboxService, access: GatewayAuthenticator, rules: GatewayConfig, ids: Ids
    ) -> None:
        self.mail, self.auth, self.rules = mail, access, rules
        self.telemetry, self.loop, self.now = mail.telemetry, mail.loop, mail.now
        self.name = f"{rules.name}.{ids.nonce()[:12]}"
        self.connections: set[Connection] = set()
        self.watchlist: ClientWatchlist[Connection] = ClientWatchlist()
        self.groups = QueueGroups(mail)
        self.writer = BatchWriter(mail.send, mail.now, mail.telemetry)
        self.router = SubjectRouter(self.writer, ids.random_fraction)
        self.handler = MailboxHandler(
            mail, self.writer, self.router, self.groups, MailboxRequests(mail, most_bytes=rules.max_payload)
        )
        self.info: Mapping[str, Any] = {}
        self._subscriptions = 0
        self._last_client_id = 0

    def accept(self) -> Connection:
        """For the server: what a new client is handled by."""
        self._last_client_id += 1
        return Connection(self, self._last_client_id)

    def add_connection(self, connection: Connection) -> None:
        """A client is here."""
        self.connections.add(connection)
        if connection.identity is None:
            self.watchlist.add(self.watchlist.unauthenticated, connection)
        self.telemetry.gauge("oah_gateway_connections", len(self.connections))
        connection.write(frames.encode_info({**self.info, "client_id": connection.client_id}))
        if len(self.connections) > self.rules.max_connections:
            connection.close("limit", "maximum connections exceeded")

    def remove_connection(self, connection: Connection, reason: str) -> None:
        """A client is being let go, or has gone: what it held is for others."""
        self.connections.discard(connection)
        self.watchlist.remove(connection)
        self.telemetry.gauge("oah_gateway_connections", len(self.connections))
        self.telemetry.count("oah_gateway_ends_total", reason=reason)
        self.mail.release_client(connection)

    def count_run_connections(self, run: RunFence) -> int:
        """How many connections an attempt has."""
        return sum(each.identity is not None and each.identity.run == run for each in self.watchlist.keyed)

    def adjust_subscription_count(self, change: int) -> None:
        """One more or one less."""
        self._subscriptions += change
        self.telemetry.gauge("oah_gateway_subscriptions", self._subscriptions)

    async def flush(self) -> None:
        """Until everything that clients have sent has its answer, and what was begun besides is done."""
        await self.writer.flush()
        await self.mail.wait_for_tasks()

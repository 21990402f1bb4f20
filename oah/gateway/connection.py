"""Handle one client connection, processing commands and writing output in order.

Commands that do not need the store are handled as they arrive. A command that must wait blocks later ones and
eventually pauses reading. This backpressure bounds the memory that a client can use.
"""

import asyncio
import logging
from collections.abc import Awaitable, Mapping
from typing import Any, cast

from oah.errors import OahError, RequestError
from oah.gateway.auth import NO_KEY, Identity
from oah.gateway.connection_context import ConnectionContext
from oah.gateway.protocol import frames, subjects
from oah.gateway.protocol.commands import (
    UNAUTHORIZED,
    Command,
    Connect,
    Ping,
    Pong,
    ProtocolViolation,
    Publish,
    Subscribe,
    Unsubscribe,
)
from oah.gateway.protocol.parser import Parser
from oah.gateway.subscription import Subscription

log = logging.getLogger(__name__)

READ_AHEAD = 262_144
"""Bytes to buffer from a client while an earlier command is waiting."""
WRITE_HIGH_WATER = 65_536
"""Mailbox delivery pauses above this many unsent bytes, so that urgent messages can overtake the backlog."""
MAX_PENDING_SENDS = 512
MAX_PENDING_SEND_BYTES = 4_194_304
"""Limits on a client's messages awaiting storage. Its commands are paused when either is reached."""
MAX_CONCURRENT_REQUESTS = 32
"""Maximum concurrent requests per client. A further request blocks the client's later commands."""
MAX_CONNECTIONS_PER_RUN = 32
"""Maximum connections that share one run key."""


class Connection(asyncio.Protocol):
    """A NATS client connection. Use only on the event loop thread."""

    def __init__(self, server: ConnectionContext, number: int) -> None:
        self.server = server
        self.client_id = number
        self.name = f"{server.name}.{number}"
        self.identity: Identity | None = None
        self.subscriptions: dict[str, Subscription] = {}
        self.headers = self.verbose = self.no_responders = False
        self.echo = True
        self.connected = self.authenticating = False
        self.opened_at = self.last_received_at = server.now()
        self.written = 0
        self.write_progress = (0, self.opened_at)
        """Total bytes sent, and the time at which that total last changed."""
        self.pending_sends = 0
        self._pending_send_bytes = 0
        self.close_reason: str | None = None
        self._parser = Parser(max_payload=server.rules.max_payload)
        self._transport: asyncio.Transport | None = None
        self._busy = False
        self._paused = False
        self._waiters: list[asyncio.Future[None]] = []
        self._send_waiters: list[asyncio.Future[None]] = []
        self._tasks: set[asyncio.Task[None]] = set()

    # Transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register the connection and send INFO."""
        self._transport = cast(asyncio.Transport, transport)
        self._transport.set_write_buffer_limits(high=WRITE_HIGH_WATER)
        self.identity = self.server.auth.anonymous_identity()
        self._parser.locked = self.identity is None
        self.server.add_connection(self)

    def begin_tls(self) -> None:
        """Suspend command handling during the TLS handshake, so that no response is sent unencrypted."""
        self._busy = True

    def finish_tls(self, transport: asyncio.Transport) -> None:
        """Switch to the TLS transport and handle any commands already received."""
        self._transport = transport
        transport.set_write_buffer_limits(high=WRITE_HIGH_WATER)
        self._busy = False
        self._process_commands()

    def data_received(self, data: bytes) -> None:
        """Feed the parser and handle all complete commands."""
        if self.close_reason is not None:
            return
        self.last_received_at = self.server.now()
        self._parser.feed(data)
        self._process_commands()

    def eof_received(self) -> bool:
        """Close the transport, because NATS does not support half-closed connections."""
        return False

    def connection_lost(self, error: Exception | None) -> None:
        """Drop subscriptions, wake waiters and cancel pending tasks."""
        self.close("client")
        self._wake_writers()
        for task in self._tasks:
            task.cancel()

    def pause_writing(self) -> None:
        """Mark the write buffer as full."""
        self._paused = True

    def resume_writing(self) -> None:
        """Wake blocked writers and resume handling commands."""
        self._wake_writers()
        self._process_commands()

    def _wake_writers(self) -> None:
        self._paused = False
        waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)

    @property
    def buffer_full(self) -> bool:
        """Whether the write buffer is full."""
        return self._paused

    @property
    def unsent(self) -> int:
        """Number of bytes in the write buffer."""
        return self._transport.get_write_buffer_size() if self._transport is not None else 0

    async def wait_writable(self) -> None:
        """Wait until the write buffer has space or the connection closes."""
        while self._paused and self.close_reason is None:
            waiter = self.server.loop.create_future()
            self._waiters.append(waiter)
            await waiter

    def write(self, data: bytes) -> None:
        """Write to the client, and disconnect it if the buffer exceeds `max_pending`."""
        if self._transport is None or self.close_reason is not None:
            return
        self._transport.write(data)
        self.written += len(data)
        if self.unsent and self not in self.server.watchlist.unsent:
            self.write_progress = (self.written - self.unsent, self.server.now())
            self.server.watchlist.add(self.server.watchlist.unsent, self)
        if self._paused and self.unsent > self.server.rules.max_pending:
            self.close("slow", "Slow Consumer")

    def close(self, reason: str, text: str | None = None) -> None:
        """Close the connection, sending `text` as an error if given. Unresponsive clients are aborted immediately."""
        if self.close_reason is not None:
            return
        if text is not None and self._transport is not None:
            self._transport.write(frames.encode_error(text))
        self.close_reason = reason
        for subscription in list(self.subscriptions.values()):
            self.remove_subscription(subscription)
        self.server.remove_connection(self, reason)
        if self._transport is None:
            return
        if reason in ("slow", "stale") or self._paused:
            self._transport.abort()
        else:
            self._transport.close()
            if self.unsent:  # buffered output must not keep the socket open forever
                timeout = self.server.rules.write_deadline.total_seconds()
                self.server.loop.call_later(timeout, self._transport.abort)

    # Commands

    def _process_commands(self) -> None:
        """Handle buffered commands until one has to wait."""
        try:
            while not self._busy and self.close_reason is None and not self._output_backlogged:
                command = self._parser.next_command()
                if command is None:
                    break
                waiting = self._handle_after_check(command) if self._needs_check(command) else self._handle(command)
                if waiting is not None:
                    self._busy = True
                    self._start_task(waiting)
        except ProtocolViolation as violation:
            self.close("refused" if violation.text == UNAUTHORIZED else "protocol", violation.text)
        self._apply_backpressure()

    def _apply_backpressure(self) -> None:
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        waits = self._busy or self._output_backlogged
        if waits and self._parser.buffered_bytes > READ_AHEAD:
            transport.pause_reading()
        elif not waits:
            transport.resume_reading()

    @property
    def _output_backlogged(self) -> bool:
        """Whether the client has so much unread output that its commands must be paused."""
        return self._paused and self.unsent > READ_AHEAD

    def run_concurrently(self, waiting: Awaitable[None]) -> bool:
        """Run a request concurrently with later commands. Returns False if too many are running."""
        if len(self._tasks) >= MAX_CONCURRENT_REQUESTS:
            return False
        self._start_task(waiting, concurrent=True)
        return True

    def _start_task(self, waiting: Awaitable[None], *, concurrent: bool = False) -> None:
        def ended(task: asyncio.Task[None]) -> None:
            self._tasks.discard(task)
            if asyncio.iscoroutine(waiting):
                waiting.close()  # the task may have been cancelled before it started

        task = self.server.loop.create_task(self._await_command(waiting, concurrent=concurrent))
        self._tasks.add(task)
        task.add_done_callback(ended)

    async def _await_command(self, waiting: Awaitable[None], *, concurrent: bool) -> None:
        try:
            await waiting
        except ProtocolViolation as violation:
            self.close("refused" if violation.text == UNAUTHORIZED else "protocol", violation.text)
        except OahError as error:
            log.warning("disconnecting a client: %s", error, extra={"client": self.name, "code": error.code})
            self.close("unavailable")
        except Exception:  # isolate the failure to this client
            log.exception("disconnecting a client after an internal error", extra={"client": self.name})
            self.close("fault")
        if not concurrent:
            self._busy = False
            self._process_commands()

    def _handle(self, command: Command) -> Awaitable[None] | None:
        match command:
            case Ping():
                if self.pending_sends:
                    return self._pong()
                self.write(frames.PONG)
            case Pong():
                pass
            case Connect(options):
                return self._connect(options)
            case Publish():
                return self._publish(command)
            case Subscribe():
                return self._subscribe(command)
            case Unsubscribe(sid, max_messages):
                self._unsubscribe(sid, max_messages)
        return None

    def send_ok(self) -> None:
        """Send `+OK` if the client is in verbose mode."""
        if self.verbose:
            self.write(frames.OK)

    async def _pong(self) -> None:
        """Send PONG once all earlier publishes have been stored or rejected."""
        await self.wait_for_sends()
        self.write(frames.PONG)

    def _connect(self, options: Mapping[str, Any]) -> Awaitable[None] | None:
        if self.connected:
            raise ProtocolViolation("CONNECT came twice")
        found = self.server.auth.authenticate_static(options)
        if found is not None:
            self._admit(options, found)
            return None
        return self._authenticate(options)

    def _needs_check(self, command: Command) -> bool:
        """Return whether the store must confirm that this client needs no key. Such a client may skip CONNECT."""
        if self.connected or self in self.server.watchlist.keyed or isinstance(command, Ping | Pong):
            return False
        auth = self.server.auth
        identity = auth.authenticate_static(command.options) if isinstance(command, Connect) else self.identity
        return identity is not None and identity.secret == NO_KEY

    async def _handle_after_check(self, command: Command) -> None:
        if not await self.server.mail.call(self.server.auth.has_one_workspace):
            hint = "pass an API key as the token, because there are several workspaces"
            log.warning("refusing a client without a key: %s", hint, extra={"client": self.name})
            raise ProtocolViolation(UNAUTHORIZED)
        if self.close_reason is None:  # the connection may have closed during the lookup
            self.server.watchlist.add(self.server.watchlist.keyed, self)
            if (waiting := self._handle(command)) is not None:
                await waiting

    async def _authenticate(self, options: Mapping[str, Any]) -> None:
        self.authenticating = True  # suspends the authentication timeout
        try:
            found = await self.server.mail.call(self.server.auth.authenticate_key, options)
        except RequestError as error:
            raise ProtocolViolation(UNAUTHORIZED) from error
        if self.close_reason is None:  # the connection may have closed during the lookup
            self._admit(options, found)

    def _admit(self, options: Mapping[str, Any], identity: Identity) -> None:
        self.verbose = bool(options.get("verbose", False))
        self.headers = bool(options.get("headers", False))
        self.no_responders = bool(options.get("no_responders", False))
        self.echo = options.get("echo", True) is not False
        if self.no_responders and not self.headers:
            raise ProtocolViolation("no responders requires headers support")
        if self.identity is not None and self.subscriptions and identity.workspace_id != self.identity.workspace_id:
            raise ProtocolViolation("CONNECT comes first")
        if identity.run is not None and self.server.count_run_connections(identity.run) >= MAX_CONNECTIONS_PER_RUN:
            raise ProtocolViolation("maximum connections exceeded")
        self.identity = identity
        self.server.watchlist.unauthenticated.discard(self)
        if identity.secret:
            self.server.watchlist.add(self.server.watchlist.keyed, self)
        self.connected = True
        self._parser.locked = False
        self.send_ok()

    # Publish and subscribe

    def _publish(self, command: Publish) -> Awaitable[None] | None:
        if subjects.is_mailbox_subject(command.subject):
            return self.server.handler.publish(self, command)
        if not subjects.is_literal(command.subject):
            self.write(frames.encode_publish_denied(command.subject))
            return None
        self.server.router.route(self, command)
        self.send_ok()
        return None

    def _subscribe(self, command: Subscribe) -> Awaitable[None] | None:
        if command.sid in self.subscriptions:
            self.send_ok()
            return None
        if len(self.subscriptions) >= self.server.rules.max_subscriptions:
            self.server.telemetry.count("oah_gateway_refusals_total", what="subscribe")
            self.write(frames.encode_error("maximum subscriptions exceeded"))
            return None
        subscription = Subscription(self, command.sid, command.subject, command.queue)
        if subjects.is_mailbox_subject(command.subject):
            return self.server.handler.subscribe(subscription)
        if not subjects.is_pattern(command.subject) or (
            self.identity and not self.identity.can_subscribe(command.subject)
        ):
            self.reject_subscription(subscription)
            return None
        self.add_subscription(subscription)
        self.server.router.get_trie(self).add(subscription)
        self.send_ok()
        return None

    def reject_subscription(self, subscription: Subscription) -> None:
        """Reject a subscription without closing the connection."""
        self.server.telemetry.count("oah_gateway_refusals_total", what="subscribe")
        self.write(frames.encode_subscribe_denied(subscription.subject, subscription.queue))

    def add_subscription(self, subscription: Subscription) -> None:
        """Register a subscription on this connection."""
        self.subscriptions[subscription.sid] = subscription
        self.server.adjust_subscription_count(1)

    def _unsubscribe(self, sid: str, max_messages: int | None) -> None:
        subscription = self.subscriptions.get(sid)
        if subscription is not None:
            if not max_messages or subscription.delivered >= max_messages:
                self.remove_subscription(subscription)
            else:
                subscription.max_messages = max_messages
        self.send_ok()

    def remove_subscription(self, subscription: Subscription) -> None:
        """Remove a subscription and stop delivering to it."""
        if self.subscriptions.get(subscription.sid) is not subscription:
            return
        del self.subscriptions[subscription.sid]
        subscription.gone = True
        self.server.adjust_subscription_count(-1)
        if subscription.source is not None:
            subscription.source.leave(subscription)
        else:
            self.server.router.get_trie(self).remove(subscription)

    def push(self, subscription: Subscription, subject: str, payload: bytes, reply: str | None, block: bytes) -> None:
        """Send a MSG or HMSG frame. Headers are omitted if the client does not support them."""
        lines = block if self.headers else b""
        self.write(frames.encode_message(subject, subscription.sid, payload, reply=reply, block=lines))

    # Messages awaiting storage

    def begin_send(self, size: int) -> Awaitable[None] | None:
        """Count a message awaiting storage. Returns an awaitable if the client must wait for the backlog."""
        self.pending_sends += 1
        self._pending_send_bytes += size
        if self.pending_sends < MAX_PENDING_SENDS and self._pending_send_bytes < MAX_PENDING_SEND_BYTES:
            return None
        return self.wait_for_sends(MAX_PENDING_SENDS // 2)

    def finish_send(self, size: int) -> None:
        """Record that a message was stored or rejected, and wake waiters."""
        self.pending_sends -= 1
        self._pending_send_bytes -= size
        waiting, self._send_waiters = self._send_waiters, []
        for waiter in waiting:
            if not waiter.done():
                waiter.set_result(None)

    async def wait_for_sends(self, max_messages: int = 0) -> None:
        """Wait until no more than `max_messages` messages await storage and their size is below the limit."""
        while self.pending_sends > max_messages or self._pending_send_bytes >= MAX_PENDING_SEND_BYTES:
            waiter = self.server.loop.create_future()
            self._send_waiters.append(waiter)
            await waiter

"""An in-process gateway and a raw NATS client."""

import json
import socket
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from oah.adapters.prometheus.telemetry import PrometheusTelemetry
from oah.adapters.sql.store import open_store
from oah.adapters.system.clock import SystemClock
from oah.adapters.system.ids import SystemIds
from oah.core.model.access.workspace import DEFAULT_WORKSPACE
from oah.gateway.auth import GatewayAuthenticator
from oah.gateway.config import GatewayConfig
from oah.gateway.mailboxes.async_service import AsyncMailboxService
from oah.gateway.server import GatewayServer, bind, tls_context
from oah.gateway.server_state import ServerState
from oah.ports.store.store import Store
from oah.runtime.group import ComponentGroup
from oah.runtime.loop import Loop
from oah.runtime.mailbox_watcher import HINT_GONE, MailboxWatcher
from oah.services.messaging.mailboxes import MailboxService, MailRules
from tests.support.servers.servers_redis import FakeServer, RealServer

RULES = GatewayConfig(
    name="test",
    version="1.2.3",
    host="127.0.0.1",
    port=0,
    workspace=DEFAULT_WORKSPACE,
    allow_anonymous=True,
    max_payload=1_048_576,
    max_connections=200,
    max_subscriptions=200,
    max_pending=8_388_608,
    lease=timedelta(seconds=30),
    write_deadline=timedelta(seconds=10),
    ping_every=timedelta(seconds=120),
)
PATIENCE = 20.0


class RawNatsClient:
    """Socket client that reads only when the test asks it to."""

    def __init__(self, address: tuple[str, int], *, receive_buffer: int | None = None) -> None:
        self.socket = socket.socket()
        if receive_buffer is not None:
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_buffer)
        self.socket.settimeout(PATIENCE)
        self.socket.connect(address)
        self._kept = b""

    def say(self, *pieces: bytes) -> None:
        """Send each piece in a separate write."""
        for piece in pieces:
            self.socket.sendall(piece)

    def line(self) -> bytes:
        """Read a line without its CRLF. Return empty bytes at EOF."""
        while b"\r\n" not in self._kept:
            if not self._more():
                return b""
        found, _, self._kept = self._kept.partition(b"\r\n")
        return found

    def bytes(self, count: int) -> bytes:
        while len(self._kept) < count:
            assert self._more(), f"the end after {self._kept!r}"
        found, self._kept = self._kept[:count], self._kept[count:]
        return found

    def _more(self) -> bool:
        try:
            data = self.socket.recv(65_536)
        except ConnectionResetError:
            data = b""
        self._kept += data
        return bool(data)

    def at_end(self) -> bool:
        """Return whether the server closed the connection without sending more data."""
        return self.line() == b"" and not self._kept

    def info(self) -> dict[str, Any]:
        line = self.line()
        assert line.startswith(b"INFO "), line
        found: dict[str, Any] = json.loads(line[5:])
        return found

    def connect(self, **options: Any) -> RawNatsClient:
        """Perform the INFO, CONNECT, PING, PONG handshake."""
        self.info()
        self.say(b"CONNECT " + json.dumps({"verbose": False, **options}).encode() + b"\r\nPING\r\n")
        assert (answer := self.line()) == b"PONG", answer
        return self

    def settle(self) -> None:
        """Flush with a PING and assert that the next line is the PONG."""
        self.say(b"PING\r\n")
        assert (answer := self.line()) == b"PONG", answer

    def message(self) -> Message:
        """The next MSG or HMSG; PINGs before it are answered."""
        words = self.line().split(b" ")
        while words == [b"PING"]:
            self.say(b"PONG\r\n")
            words = self.line().split(b" ")
        assert words[0] in (b"MSG", b"HMSG"), words
        sizes = [int(word) for word in words[(-2 if words[0] == b"HMSG" else -1) :]]
        body = self.bytes(sizes[-1])
        assert self.bytes(2) == b"\r\n"
        headers = body[: sizes[0]] if words[0] == b"HMSG" else b""
        reply = words[3] if len(words) == 4 + len(sizes) else None
        return Message(words[1].decode(), words[2].decode(), reply, headers, body[len(headers) :])

    def messages(self, count: int) -> list[Message]:
        return [self.message() for _ in range(count)]

    def ask(self, subject: str, payload: bytes | dict[str, Any] = b"") -> dict[str, Any]:
        """Send a request and return its JSON reply."""
        body = payload if isinstance(payload, bytes) else json.dumps(payload).encode()
        inbox = b"_INBOX.test.%d" % id(self)
        self.say(b"SUB %b 9999\r\nUNSUB 9999 1\r\n" % inbox)
        self.say(b"PUB %b %b %d\r\n%b\r\n" % (subject.encode(), inbox, len(body), body))
        found: dict[str, Any] = json.loads(self.message().payload)
        return found

    def publish(self, subject: str, payload: bytes, **headers: str) -> None:
        """PUB, or HPUB where there are headers (``_`` stands for ``-``)."""
        if not headers:
            self.say(b"PUB %b %d\r\n%b\r\n" % (subject.encode(), len(payload), payload))
            return
        lines = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in headers.items()).encode()
        block = b"NATS/1.0\r\n" + lines + b"\r\n"
        head = b"HPUB %b %d %d\r\n" % (subject.encode(), len(block), len(block) + len(payload))
        self.say(head + block + payload + b"\r\n")

    def close(self) -> None:
        self.socket.close()

    def reset(self) -> None:
        """Abort the connection with a TCP reset."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\x01\0\0\0\0\0\0\0")
        self.socket.close()


@dataclass(frozen=True)
class Message:
    subject: str
    sid: str
    reply: bytes | None
    block: bytes
    payload: bytes

    @property
    def headers(self) -> dict[str, str]:
        lines = self.block.decode().split("\r\n")[1:]
        return dict(line.split(": ", 1) for line in lines if line)

    @property
    def number(self) -> int:
        return int(self.headers["mq9-msg-id"])


class Gateway:
    """A gateway server with its services and background loops."""

    def __init__(self, store: Store, broker: Any, rules: GatewayConfig, mail: MailRules) -> None:
        self.store, self.rules = store, rules
        self.clock, self.ids = SystemClock(), SystemIds()
        self.telemetry = PrometheusTelemetry(process="test", version="0")
        self.watch = MailboxWatcher(store.mailboxes, broker, self.clock)
        self.mailboxes = MailboxService(store, broker, self.ids, mail, self.telemetry, watch=self.watch)
        self.listener = bind(rules)
        self.hub: ServerState | None = None
        self.server = GatewayServer(rules, self.listener, tls_context(rules), self._make)
        step = Loop("mail_watch", self._step, interval=timedelta(seconds=1), clock=self.clock, floor=timedelta(0))
        sweep = Loop("mail_sweep", self._sweep, interval=timedelta(milliseconds=100), clock=self.clock)
        self.group = ComponentGroup([step, sweep, self.server], clock=self.clock)
        self._lines: list[RawNatsClient] = []

    @property
    def address(self) -> tuple[str, int]:
        return self.server.address

    @property
    def url(self) -> str:
        return f"nats://{self.address[0]}:{self.address[1]}"

    def _make(self) -> ServerState:
        mail = AsyncMailboxService(
            self.mailboxes, self.store.mailboxes, self.watch, self.clock, self.ids, self.telemetry
        )
        access = GatewayAuthenticator(self.store, self.clock, self.rules)
        self.hub = ServerState(mail=mail, access=access, rules=self.rules, ids=self.ids)
        return self.hub

    def _step(self) -> timedelta:
        self.watch.step(timedelta(milliseconds=200))
        return timedelta(0)

    def _sweep(self) -> None:
        swept = self.store.message_expiry.sweep_mailboxes()
        self.watch.apply_hints([*swept.changed, *((each, HINT_GONE) for each in swept.gone)])

    def dial(self, **options: Any) -> RawNatsClient:
        """Open a connection without reading INFO."""
        line = RawNatsClient(self.address, **options)
        self._lines.append(line)
        return line

    def line(self, **options: Any) -> RawNatsClient:
        """Open a connection and complete the handshake."""
        return self.dial().connect(**options)

    def box(self, **body: Any) -> str:
        """Create a mailbox and return its address."""
        created = self.mailboxes.create(self.rules.workspace, **body)
        return created.mailbox.address

    def __enter__(self) -> Gateway:
        self.group.start()
        return self

    def __exit__(self, *error: object) -> None:
        for line in self._lines:
            line.close()
        assert self.group.stop(timedelta(seconds=2)) == []


def subject(address: str, suffix: str = "") -> str:
    return f"$mq9.AI.MAILBOX.MSG.{address}{suffix}"


class MakeGateway:
    """Factory for gateways that share a store and a Redis server.

    Keywords override gateway rules, and `mail` sets mailbox rules.
    """

    def __init__(self, url: str, server: FakeServer | RealServer, stack: ExitStack) -> None:
        self.store_url = url
        self._store = stack.enter_context(closing(open_store(url)))
        self._server = server
        self._stack = stack

    def __call__(self, *, mail: MailRules | None = None, **rules: Any) -> Gateway:
        chosen = replace(RULES, **rules)
        lease = MailRules(lease=chosen.lease) if mail is None else mail
        broker = self._stack.enter_context(closing(self._server.broker()))
        return self._stack.enter_context(Gateway(self._store, broker, chosen, lease))

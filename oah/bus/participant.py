"""Provide the tables, address and background threads that callers and custom runtimes share."""

import os
import re
from abc import ABC, abstractmethod
from collections.abc import Sequence
from contextlib import ExitStack, closing, suppress
from datetime import timedelta
from typing import ClassVar, Self

from oah.adapters.system.clock import SystemClock
from oah.bus.brokers.transport import BusTransport
from oah.bus.consumer import Consumer, Delivery, Subscription
from oah.bus.dispatcher import Dispatcher
from oah.bus.frames import Signer, encode_frame, validate_field
from oah.bus.loops import ReadLoop, Step, WorkLoop
from oah.bus.pacing import PROGRESSED, WAITING
from oah.bus.retry import RetryPolicy
from oah.bus.sql import application
from oah.bus.sql.inbox import SqlInbox
from oah.bus.sql.operations import BusOperations
from oah.bus.sql.outbox import SqlOutbox
from oah.bus.sql.records import Arrival, BusStatus, ClaimedBatch, Outgoing, TraceStep
from oah.bus.transports import list_setup_commands, open_transport, validate_bus_url
from oah.core.model.messaging.bus import Envelope, to_microseconds
from oah.errors import Conflict, InvalidRequest, Unavailable
from oah.ports.telemetry import NullTelemetry
from oah.runtime.group import ComponentGroup

FLUSH_SECONDS = 5


class Participant(ABC):
    """An application's end of the bus. Entering it as a context manager starts its background threads."""

    metadata = application.metadata
    """The SQLAlchemy metadata of the bus tables, for the application's migrations."""
    _role: ClassVar[str]

    def __init__(
        self,
        engine: application.ApplicationEngine,
        bus_url: str,
        *,
        key: str | None = None,
        workspace: str | None = None,
        name: str = "default",
        retry: RetryPolicy | None = None,
    ) -> None:
        """Configure the participant without connecting.

        Args:
            engine: The application's SQLAlchemy engine, on PostgreSQL or a SQLite file.
            bus_url: The broker: `redis://`, `rediss://`, `unix://`, `nats://`, `tls://`, `rocketmq://` or
                `rocketmq+tls://`.
            key: An API key with the `run` scope. It signs messages and is never sent. Optional without authentication.
            workspace: The workspace's name or id. Defaults to that of the key, or `default` for an admin key.
            name: Processes with the same database and name share one outbox, inbox and stream.
            retry: When to retry a failed publish. By default, messages wait for an unreachable broker.

        Raises:
            InvalidRequest: If an argument is invalid.
        """
        validate_bus_url(bus_url)
        validate_field("workspace", workspace)
        if not re.fullmatch(r"[a-z0-9-]{1,40}", name):
            raise InvalidRequest(f"name must be 1 to 40 lower-case letters, digits or '-', got {name!r}")
        self._bus_url = bus_url
        self._signer = Signer.from_secret(key.strip()) if key else None
        self._workspace = workspace
        self._name = name
        self._rules = (retry or RetryPolicy()).to_rules()
        self._clock = SystemClock()
        self._database = application.ApplicationDatabase(engine)
        self._owner = owner = f"{self._role}:{name}"
        self._outbox = SqlOutbox(self._database, owner, NullTelemetry(), awaits_responses=self._role == "caller")
        self._inbox = SqlInbox(self._database, owner, self._outbox)
        self._operations = BusOperations(self._database, owner=owner)
        self._running: ExitStack | None = None
        self._loops: tuple[WorkLoop, ReadLoop] | None = None
        self._process = os.getpid()

    @property
    def address(self) -> str:
        """The name and the database's random identity, as they appear in the name of this participant's stream."""
        return f"{self._name}.{self._database.identity()}"

    def create_tables(self) -> None:
        """Create the bus tables if they are missing."""
        self._database.create_tables()

    def setup_commands(self) -> list[str]:
        """Return the `mqadmin` commands that create this participant's stream on RocketMQ. Other brokers need none.

        Raises:
            Unavailable: If the bus tables, which hold the address, are missing or cannot be read.
        """
        return list_setup_commands(self._bus_url, [self._stream()])

    def status(self) -> BusStatus:
        """Count this participant's messages by state."""
        return self._operations.status()

    def trace(self, request_id: str) -> list[TraceStep]:
        """Return this participant's rows for a request id or trace id, oldest first."""
        return self._operations.trace(request_id)

    def redrive(self, request_id: str | None = None) -> int:
        """Send this participant's DLQ messages again, for one request or for all. Return their number."""
        count = self._operations.redrive(request_id)
        self._wake()
        return count

    def check(self) -> None:
        """Raise the error that stopped a background thread, if any. Outages are retried and stop no thread."""
        self._forget_inherited_threads()
        for loop in self._loops or ():
            if loop.failure is not None:
                raise loop.failure

    def __enter__(self) -> Self:
        self._forget_inherited_threads()
        if self._running is not None:
            raise Conflict(f"this {self._role} is already running")
        self._database.require_durable()
        telemetry = NullTelemetry()
        with ExitStack() as stack:
            stack.callback(self._database.disconnect)
            transport = stack.enter_context(closing(open_transport(self._bus_url)))
            subscriptions = {self._stream(): Subscription(self._inbox, self._admit)}
            dispatcher = Dispatcher(self._outbox, transport, self._clock, self._rules, prepare=self._prepare)
            stack.callback(self._flush, dispatcher)
            steps = self._start(stack, dispatcher, transport)
            consumer = Consumer(transport, subscriptions, telemetry, self._on_received)
            # Other processes add rows without notifying this one, so the pause stays short.
            work = WorkLoop(steps, self._clock, telemetry, max_pause=WAITING)
            self._loops = (work, ReadLoop(consumer, transport, self._clock, telemetry))
            group = ComponentGroup(self._loops, clock=self._clock)
            group.start()
            stack.callback(group.stop, timedelta(0))
            self._running = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._forget_inherited_threads()
        running, self._running = self._running, None
        if running is not None:
            running.close()
        self.check()

    @abstractmethod
    def _stream(self) -> str:
        """Return the stream to read."""

    @abstractmethod
    def _admit(self, deliveries: Sequence[Delivery]) -> list[Arrival]:
        """Decide which deliveries to accept."""

    @abstractmethod
    def _on_received(self) -> None:
        """React to new inbox rows."""

    @abstractmethod
    def _prepare(self, batch: ClaimedBatch) -> Sequence[bytes]:
        """Return the frames to publish for a batch."""

    @abstractmethod
    def _start(self, stack: ExitStack, dispatcher: Dispatcher, transport: BusTransport) -> list[Step]:
        """Prepare to run, and return the steps of the work loop."""

    def _flush(self, dispatcher: Dispatcher) -> None:
        """Publish committed messages before stopping. The rest stays in the outbox for the next start."""
        deadline = self._clock.monotonic() + FLUSH_SECONDS
        with suppress(Unavailable):
            while dispatcher.step() == PROGRESSED and self._clock.monotonic() < deadline:
                pass

    def _forget_inherited_threads(self) -> None:
        """Start as stopped in a forked child, which has no threads and must not use its parent's transport."""
        if self._process != os.getpid():
            self._running = None
            self._loops = None
            self._process = os.getpid()

    def _wake(self) -> None:
        self._forget_inherited_threads()
        if self._loops is not None:
            self._loops[0].wake()

    def _sign(self, stream: str, envelope: Envelope) -> Outgoing:
        return Outgoing(stream, envelope, encode_frame(envelope, self._signer), envelope.deadline)

    def _now(self) -> int:
        return to_microseconds(self._clock.now())

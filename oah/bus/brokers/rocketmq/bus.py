"""Carry event bus messages over RocketMQ 5.

Each stream has a FIFO topic and an orderly consumer group, because the broker's permissions cannot separate the tags of
a shared topic. Clients can create neither. The proxy reports no offsets, sizes or data loss, so a stream has one
generation and is never full.
"""

import hashlib
import threading
import time
from collections.abc import Sequence
from concurrent.futures import FIRST_COMPLETED, Future, InvalidStateError, wait
from contextlib import closing, suppress
from datetime import timedelta

from oah.bus.brokers.rocketmq.connection import Broker, Connection, LeasedMessage
from oah.bus.brokers.rocketmq.reader import Reader
from oah.bus.brokers.rocketmq.url import Address, RocketMqUrl
from oah.bus.brokers.transport import StreamEntry, StreamState
from oah.errors import OahError

ROUTE_SECONDS = 10
"""Interval at which a reading process looks for brokers that have joined or left."""

_STATE = StreamState(generation="rocketmq", consumed=None, full=False)
_Source = tuple[str, Broker]


class RocketMqBusTransport:
    """A `BusTransport` that polls each broker of each stream on a thread of its own."""

    def __init__(self, url: str) -> None:
        self._url = RocketMqUrl.parse(url)
        self._lock = threading.Lock()
        self._connections: dict[Address, Connection] = {}
        self._routes: dict[str, tuple[float, list[Broker]]] = {}
        self._readers: dict[_Source, Reader] = {}
        self._interrupted: Future[list[LeasedMessage]] = Future()

    def setup_commands(self, stream: str) -> list[str]:
        """Return the `mqadmin` commands for a stream's topic and group."""
        return self._url.setup_commands(stream)

    def check_setup(self, stream: str) -> None:
        """Check a stream's topic and group without receiving a message."""
        for address in {broker.address for broker in self._refresh_route(stream)}:
            with closing(Connection(self._url, address)) as connection:
                connection.join_group(stream)

    def inspect(self, stream: str) -> StreamState:
        """Check that the stream's topic is usable."""
        self._refresh_route(stream)
        return _STATE

    def publish(self, stream: str, generation: str, data: bytes) -> int:
        return _to_position(self._connect(self._route(stream)[0].address).send(stream, data))

    def read(self, streams: Sequence[str], timeout: timedelta) -> list[StreamEntry]:
        """Return the oldest entries of each stream, waiting if there are none. A failed broker delays no other."""
        if self._interrupted.done():
            return []
        batches = self._poll([(stream, broker) for stream in streams for broker in self._route(stream)])
        done, _ = wait([*batches.values(), self._interrupted], timeout.total_seconds(), FIRST_COMPLETED)
        if self._interrupted in done:
            self._poll([])  # Leave further messages to the other readers.
            return []
        return self._collect({source: batch for source, batch in batches.items() if batch in done})

    def acknowledge(self, entry: StreamEntry) -> None:
        """Acknowledge this entry and the earlier ones of its batch."""
        with self._lock:
            readers = [reader for (stream, _), reader in self._readers.items() if stream == entry.stream]
        for reader in readers:
            reader.acknowledge(entry.receipt)

    def interrupt(self) -> None:
        """End a waiting read."""
        with suppress(InvalidStateError):
            self._interrupted.set_result([])

    def close(self) -> None:
        self.interrupt()
        self._poll([])
        with self._lock:
            for connection in self._connections.values():
                connection.close()

    def _connect(self, address: Address) -> Connection:
        with self._lock:
            if address not in self._connections or self._connections[address].is_closed:
                self._connections[address] = Connection(self._url, address)
            return self._connections[address]

    def _route(self, stream: str) -> list[Broker]:
        expires_at, brokers = self._routes.get(stream, (0.0, []))
        return brokers if time.monotonic() < expires_at else self._refresh_route(stream)

    def _refresh_route(self, stream: str) -> list[Broker]:
        brokers = self._connect(self._url.address).find_brokers(stream)
        self._routes[stream] = (time.monotonic() + ROUTE_SECONDS, brokers)
        return brokers

    def _poll(self, sources: Sequence[_Source]) -> dict[_Source, Future[list[LeasedMessage]]]:
        """Keep a polling reader for exactly these sources, or for none after an interrupt."""
        with self._lock:
            wanted = () if self._interrupted.done() else sources
            for source in self._readers.keys() - wanted:
                self._readers.pop(source).close()
            for source in wanted - self._readers.keys():
                self._readers[source] = Reader(self._url, *source)
            return {source: self._readers[source].poll() for source in wanted}

    def _collect(self, batches: dict[_Source, Future[list[LeasedMessage]]]) -> list[StreamEntry]:
        """Return the entries of the received batches, using only one broker's batch for each stream.

        Acknowledging a stream's last entry then acknowledges all of that stream's returned entries.
        """
        found: dict[str, list[LeasedMessage]] = {}
        errors = []
        for (stream, broker), batch in batches.items():
            try:
                found.setdefault(stream, batch.result())
            except OahError as error:
                errors.append(error)
                with self._lock, suppress(KeyError):
                    self._readers.pop((stream, broker)).close()
        if errors and not found:
            raise errors[0]
        return [
            StreamEntry(stream, _to_position(message.id), message.body, message.handle)
            for stream, messages in found.items()
            for message in messages
        ]


def _to_position(message_id: str) -> int:
    """Identify a message by a number. An offset would repeat on another broker, or after the loss of a disk."""
    return int.from_bytes(hashlib.sha256(message_id.encode()).digest()[:7])

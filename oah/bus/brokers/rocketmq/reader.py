"""Read one stream from one RocketMQ broker, one batch at a time.

The broker counts each delivery towards its own dead-letter queue. A reader therefore keeps a batch until it has been
stored, even beyond its lease, and receives nothing meanwhile. An outage of SQL thus costs one delivery per reader.
"""

import threading
import time
from concurrent.futures import Future

from oah.bus.brokers.rocketmq.connection import Broker, Connection, LeasedMessage
from oah.bus.brokers.rocketmq.url import RocketMqUrl

HEARTBEAT_SECONDS = 10


class Reader:
    """A member of a stream's consumer group. Replace it after an error, because the proxy may have forgotten it."""

    def __init__(self, url: RocketMqUrl, stream: str, broker: Broker) -> None:
        self._connection = Connection(url, broker.address)
        self._stream = stream
        self._broker = broker
        self._heartbeat_at: float | None = None
        self._stored: set[str] = set()
        self._held: list[LeasedMessage] = []
        self._batch: Future[list[LeasedMessage]] | None = None

    def poll(self) -> Future[list[LeasedMessage]]:
        """Return the future of the oldest unacknowledged messages. Start to receive if none are held."""
        if self._batch is None:
            self._batch = Future()
            threading.Thread(target=self._fill, args=(self._batch,), name="bus_rocketmq", daemon=True).start()
        return self._batch

    def acknowledge(self, handle: str) -> None:
        """Acknowledge the held messages up to the one with this handle, if there is one."""
        handles = [message.handle for message in self._held]
        if handle not in handles:
            return
        stored = self._held[: handles.index(handle) + 1]
        del self._held[: len(stored)]
        if not self._held:
            self._batch = None
        self._stored.update(message.id for message in stored)
        self._connection.acknowledge(self._stream, stored)

    def close(self) -> None:
        """Close the connection, which ends a poll."""
        self._connection.close()

    def _fill(self, batch: Future[list[LeasedMessage]]) -> None:
        try:
            while not self._held:
                self._stay_in_group()
                self._held = self._skip_stored(self._connection.receive(self._stream, self._broker))
        except Exception as error:  # noqa: BLE001 - the reading thread raises it
            batch.set_exception(error)
        else:
            self._stored.clear()
            batch.set_result(self._held)

    def _stay_in_group(self) -> None:
        if self._heartbeat_at is None:
            self._connection.join_group(self._stream)
        elif time.monotonic() >= self._heartbeat_at:
            self._connection.send_heartbeat(self._stream)
        else:
            return
        self._heartbeat_at = time.monotonic() + HEARTBEAT_SECONDS

    def _skip_stored(self, messages: list[LeasedMessage]) -> list[LeasedMessage]:
        """Acknowledge messages that took longer than a lease to store. They would otherwise return for ever."""
        if stored := [message for message in messages if message.id in self._stored]:
            self._connection.acknowledge(self._stream, stored)
        return [message for message in messages if message.id not in self._stored]

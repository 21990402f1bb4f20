"""Write messages from all clients to the store in ordered batches.

The next batch accumulates while the current one is written, so a lone message is not delayed and concurrent messages
share a commit. If the store is unavailable, a batch is retried briefly before its senders get an error.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

from oah.errors import InDoubt, OahError, RequestError, Unavailable
from oah.gateway.protocol.priority_aliases import PublishedMessage
from oah.ports.store.messaging.mailboxes import SendReceipt
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)

MAX_BATCH_MESSAGES = 256
MAX_BATCH_BYTES = 8_388_608
RETRY_TIMEOUT_SECONDS = 3.0
"""How long to retry a batch. This must be less than the clients' five-second request timeout."""
RETRY_DELAY_SECONDS = 0.1

type SendResult = SendReceipt | OahError
type StoreBatch = Callable[[Sequence[PublishedMessage]], Awaitable[Sequence[SendReceipt | RequestError]]]


class BatchWriter:
    """Batches messages into calls of `store`. Methods and callbacks run on the event loop thread."""

    def __init__(self, store: StoreBatch, now: Callable[[], float], telemetry: Telemetry) -> None:
        self._store = store
        self._now = now
        self._telemetry = telemetry
        self._queue: deque[tuple[PublishedMessage, Callable[[SendResult], None], float]] = deque()
        self._task: asyncio.Task[None] | None = None

    def submit(self, message: PublishedMessage, on_result: Callable[[SendResult], None]) -> None:
        """Queue a message. The callback receives its receipt or error."""
        self._queue.append((message, on_result, self._now()))
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run())

    async def flush(self) -> None:
        """Wait until every queued message has a result."""
        while self._task is not None:
            await asyncio.wait([self._task])

    async def _run(self) -> None:
        try:
            while self._queue:
                batch = self._take_batch()
                results = await self._store_with_retry([message for message, _, _ in batch])
                for (_, callback, since), result in zip(batch, results, strict=True):
                    self._telemetry.observe("oah_gateway_send_seconds", self._now() - since)
                    callback(result)
        finally:
            self._task = None

    def _take_batch(self) -> list[tuple[PublishedMessage, Callable[[SendResult], None], float]]:
        batch = [self._queue.popleft()]
        size = len(batch[0][0].payload)
        while (
            self._queue and len(batch) < MAX_BATCH_MESSAGES and size + len(self._queue[0][0].payload) <= MAX_BATCH_BYTES
        ):
            batch.append(self._queue.popleft())
            size += len(batch[-1][0].payload)
        return batch

    async def _store_with_retry(self, letters: Sequence[PublishedMessage]) -> Sequence[SendResult]:
        until = self._now() + RETRY_TIMEOUT_SECONDS
        while True:
            try:
                return await self._store(letters)
            except InDoubt as error:  # may have committed, so a retry could duplicate it
                return [error] * len(letters)
            except Unavailable as error:
                if self._now() >= until:
                    return [error] * len(letters)
                await asyncio.sleep(RETRY_DELAY_SECONDS)
            except OahError as error:
                log.exception("messages could not be stored")
                return [error] * len(letters)
            except Exception:  # fail this batch but keep processing later ones
                log.exception("messages could not be stored")
                return [Unavailable("the message could not be stored")] * len(letters)

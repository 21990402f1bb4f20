"""Messages of all clients on their way into the store: in batches, in the order in which they came.

While one batch is being stored the next one gathers, so a lone message waits for nothing and many share a commit.
While the store is away a batch is tried again for a moment; then its senders are told.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Sequence

from oah.errors import InDoubt, OahError, RequestError, Unavailable
from oah.ports.mailboxes import OutgoingMessage, SendReceipt
from oah.ports.telemetry import Telemetry

log = logging.getLogger(__name__)

MAX_BATCH_MESSAGES = 256
MAX_BATCH_BYTES = 8_388_608
RETRY_TIMEOUT_SECONDS = 3.0
"""Seconds of trying again: clients wait for five."""
RETRY_DELAY_SECONDS = 0.1

SendResult = SendReceipt | OahError
StoreBatch = Callable[[Sequence[OutgoingMessage]], Awaitable[Sequence[SendReceipt | RequestError]]]


class BatchWriter:
    """For the loop's thread. ``store`` stores a batch elsewhere; ``then`` of a letter hears its answer, here."""

    def __init__(self, store: StoreBatch, now: Callable[[], float], telemetry: Telemetry) -> None:
        self._store = store
        self._now = now
        self._telemetry = telemetry
        self._queue: deque[tuple[OutgoingMessage, Callable[[SendResult], None], float]] = deque()
        self._task: asyncio.Task[None] | None = None

    def submit(self, message: OutgoingMessage, then: Callable[[SendResult], None]) -> None:
        """Store it soon."""
        self._queue.append((message, then, self._now()))
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run())

    async def flush(self) -> None:
        """Until everything has its answer."""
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

    def _take_batch(self) -> list[tuple[OutgoingMessage, Callable[[SendResult], None], float]]:
        batch = [self._queue.popleft()]
        size = len(batch[0][0].payload)
        while (
            self._queue and len(batch) < MAX_BATCH_MESSAGES and size + len(self._queue[0][0].payload) <= MAX_BATCH_BYTES
        ):
            batch.append(self._queue.popleft())
            size += len(batch[-1][0].payload)
        return batch

    async def _store_with_retry(self, letters: Sequence[OutgoingMessage]) -> Sequence[SendResult]:
        until = self._now() + RETRY_TIMEOUT_SECONDS
        while True:
            try:
                return await self._store(letters)
            except InDoubt as error:  # it may have happened: a second time would double it
                return [error] * len(letters)
            except Unavailable as error:
                if self._now() >= until:
                    return [error] * len(letters)
                await asyncio.sleep(RETRY_DELAY_SECONDS)
            except OahError as error:
                log.exception("messages could not be stored")
                return [error] * len(letters)
            except Exception:  # a fault of ours: the senders are told, the next batch is tried
                log.exception("messages could not be stored")
                return [Unavailable("the message could not be stored")] * len(letters)

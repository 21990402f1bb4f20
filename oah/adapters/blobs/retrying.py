"""Retry a worker's uploads and downloads, so that a short outage of the blob store loses no data and fails no run."""

import logging
import math
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from datetime import timedelta

from oah.errors import Unavailable
from oah.ports.blobs import Blobs
from oah.ports.clock import Clock

log = logging.getLogger(__name__)

_RETRY_SECONDS = 1.0
_DOWNLOAD_ATTEMPTS = 4
_CACHED_SIZES = 4096
_INCOMPLETE = "blob_incomplete"


class RetryingBlobs:
    """Wraps a blob store, and retries requests during an outage. Implements `Blobs`. Thread-safe.

    Requests block until the outage has lasted for `wait`, or until `stopping` returns true. All calls share that time,
    so a run with several uploads is delayed only once. `on_outage` is called with the first error of each outage.
    Streamed reads and deletions are not retried.
    """

    def __init__(
        self,
        blobs: Blobs,
        clock: Clock,
        *,
        wait: timedelta,
        stopping: Callable[[], bool],
        on_outage: Callable[[Unavailable], None] = lambda error: None,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        self._blobs = blobs
        self._clock = clock
        self._wait = wait.total_seconds()
        self._stopping = stopping
        self._on_outage = on_outage
        self._sleep = sleep
        self._lock = threading.Lock()
        self._sizes: dict[str, int] = {}
        self._outage_started = self._last_failure = -math.inf

    def put(self, key: str, data: bytes) -> None:
        self._take_size(key)
        self._retry(lambda: self._blobs.put(key, data))
        self._record_write(key, len(data))

    def append(self, key: str, data: bytes) -> int:
        """Append exactly once, although a failed attempt may have stored some or all of the data."""
        start = self._take_size(key) or self._retry(lambda: self._blobs.size(key)) or 0

        def append_rest() -> int:
            stored = (self._blobs.size(key) or 0) - start
            return self._blobs.append(key, data[max(stored, 0) :])

        size = self._retry(lambda: self._blobs.append(key, data), retry_operation=append_rest)
        self._record_write(key, size)
        return size

    def keys(self, prefix: str = "") -> Iterator[str]:
        return iter(self._retry(lambda: list(self._blobs.keys(prefix))))

    def sizes(self, prefix: str) -> Iterator[tuple[str, int]]:
        return iter(self._retry(lambda: list(self._blobs.sizes(prefix))))

    def get(self, key: str, *, limit: int | None = None) -> bytes | None:
        """Start an interrupted download again. Resuming it could join two versions of the blob."""
        return self._retry(lambda: self._blobs.get(key, limit=limit))

    def chunks(self, key: str, *, offset: int = 0, size: int = 65536) -> Iterator[bytes]:
        return self._blobs.chunks(key, offset=offset, size=size)

    def size(self, key: str) -> int | None:
        return self._retry(lambda: self._blobs.size(key))

    def delete(self, key: str) -> bool:
        self._take_size(key)
        return self._blobs.delete(key)

    def map_requests[T](self, request: Callable[[str], T], names: Iterable[str]) -> Iterable[T]:
        return self._blobs.map_requests(request, names)

    def _retry[T](self, operation: Callable[[], T], *, retry_operation: Callable[[], T] | None = None) -> T:
        deadline = math.inf
        while True:
            try:
                return operation()
            except Unavailable as error:
                if error.code == _INCOMPLETE:
                    raise
                deadline = min(deadline, self._record_failure(error))
                if self._clock.monotonic() >= deadline or self._stopping():
                    raise
            self._sleep(_RETRY_SECONDS)
            operation = retry_operation or operation

    def _record_failure(self, error: Unavailable) -> float:
        """Return the time at which retries end for the current outage."""
        now = self._clock.monotonic()
        with self._lock:
            is_new = now - self._last_failure > self._wait
            if is_new:
                self._outage_started = now
            self._last_failure = now
            deadline = self._outage_started + self._wait
        if is_new:
            log.warning("retrying the blob store for up to %g s: %s", self._wait, error.message)
            self._on_outage(error)
        return deadline

    def _record_write(self, key: str, size: int) -> None:
        """End any outage, and cache the size so that the next append needs no extra request."""
        with self._lock:
            self._last_failure = -math.inf
            self._sizes[key] = size
            if len(self._sizes) > _CACHED_SIZES:
                del self._sizes[next(iter(self._sizes))]

    def _take_size(self, key: str) -> int | None:
        with self._lock:
            return self._sizes.pop(key, None)


class StartingBlobs(RetryingBlobs):
    """Wraps the blob store for requests made before an agent starts, when another worker can still take over the run.

    A request gives up as soon as `is_down` confirms that its error is an outage. Any other error concerns only this
    request, and another worker would get it too. In that case, a download is tried a few times, and other requests are
    retried for up to `wait`.
    """

    def __init__(
        self,
        blobs: Blobs,
        clock: Clock,
        *,
        wait: timedelta,
        stopping: Callable[[], bool],
        is_down: Callable[[Unavailable], bool],
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        super().__init__(blobs, clock, wait=wait, stopping=stopping, sleep=sleep)
        self._is_down = is_down

    def get(self, key: str, *, limit: int | None = None) -> bytes | None:
        return self._try(lambda: self._blobs.get(key, limit=limit), None, lambda tries: tries < _DOWNLOAD_ATTEMPTS)

    def _retry[T](self, operation: Callable[[], T], *, retry_operation: Callable[[], T] | None = None) -> T:
        deadline = self._clock.monotonic() + self._wait
        return self._try(operation, retry_operation, lambda _: self._clock.monotonic() < deadline)

    def _try[T](
        self, operation: Callable[[], T], retry_operation: Callable[[], T] | None, may_retry: Callable[[int], bool]
    ) -> T:
        tries = 0
        while True:
            tries += 1
            try:
                return operation()
            except Unavailable as error:
                if error.code == _INCOMPLETE or self._stopping() or self._is_down(error) or not may_retry(tries):
                    raise
                log.warning("retrying a request to the blob store: %s", error.message)
            self._sleep(_RETRY_SECONDS)
            operation = retry_operation or operation

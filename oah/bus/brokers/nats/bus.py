"""Carry event bus messages over NATS JetStream.

Each bus stream is a JetStream stream with one subject that ends in a random token. A recreated stream has a new
subject, so a publish or purge meant for its predecessor cannot affect it. Readers fetch by sequence number and use a
plain subscription only to wake up.
"""

import asyncio
import logging
import secrets
import ssl
import threading
from collections.abc import Coroutine, Sequence
from concurrent.futures import CancelledError
from contextlib import suppress
from datetime import timedelta
from typing import Any, override

import nats.errors
from nats.aio.client import Client
from nats.js import JetStreamContext, api
from nats.js.errors import BadRequestError, NotFoundError, ServiceUnavailableError

from oah.bus.brokers.nats.url import NatsUrl
from oah.bus.brokers.transport import DEFAULT_STREAM_LIMITS, MAX_READ_ENTRIES, StreamEntry, StreamLimits, StreamState
from oah.core.model.messaging.bus import REQUEST_STREAM, RESPONSE_STREAM
from oah.errors import Forbidden, PayloadTooLarge, Unavailable
from oah.tls import create_client_context

log = logging.getLogger(__name__)

PREFIX = "oah-bus"
TIMEOUT_SECONDS = 5
MAX_ENTRY_BYTES = 1024 * 1024
_MESSAGE_TOO_LARGE, _STREAM_EXISTS, _MAX_BYTES_REQUIRED = 10054, 10058, 10113


def stream_name(stream: str) -> str:
    """Return the JetStream name of a bus stream."""
    return f"{PREFIX}_{stream.replace('.', '_')}"


class _Client(Client):
    """Also has OAH's checks if the URL names no file. The option `tls` cannot do that, because it would demand TLS."""

    @property
    @override
    def ssl_context(self) -> ssl.SSLContext:
        return self.options.get("tls") or create_client_context()


class NatsBusTransport:
    """A `BusTransport` that runs the asynchronous NATS client on its own thread."""

    def __init__(self, url: str, limits: StreamLimits = DEFAULT_STREAM_LIMITS) -> None:
        self._url = NatsUrl.parse(url)
        self._limits = limits._replace(size_bytes=self._url.stream_mib << 20) if self._url.stream_mib else limits
        self._client = _Client()
        self._subscribed: set[str] = set()
        self._interrupted = False
        self._connecting = asyncio.Lock()
        self._changed = asyncio.Event()
        self._woken_at = float("-inf")
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="bus_nats", daemon=True)
        self._thread.start()

    def setup_commands(self, stream: str) -> list[str]:
        """Return no commands, because a stream is created on first use."""
        return []

    def check_setup(self, stream: str) -> None:
        """Do nothing, because a stream needs no setup."""

    def inspect(self, stream: str) -> StreamState:
        """Return the state of a stream, creating it if necessary."""
        info = self._call(self._ensure_stream(stream))
        state = info.state
        # A new leader or a restarted server may have lost recent entries.
        leader = (
            info.cluster.leader if info.cluster and info.cluster.name else self._client._server_info.get("server_id")
        )
        return StreamState(
            generation=f"{_subject(info).rpartition('.')[2]}:{leader}",
            consumed=state.first_seq - 1 if state.messages else state.last_seq,
            full=state.messages >= self._limits.entries or state.bytes >= self._limits.size_bytes,
        )

    def publish(self, stream: str, generation: str, data: bytes) -> int:
        return self._call(self._publish(f"{PREFIX}.{stream}.{generation.partition(':')[0]}", data))

    def read(self, streams: Sequence[str], timeout: timedelta) -> list[StreamEntry]:
        """Return the oldest entries of each stream, waiting for a publish if there are none."""
        return self._call(self._read(streams, timeout.total_seconds()))

    def acknowledge(self, entry: StreamEntry) -> None:
        self._call(self._purge(entry))

    def interrupt(self) -> None:
        """End a waiting read."""
        if not self._interrupted:
            self._interrupted = True
            self._loop.call_soon_threadsafe(self._changed.set)

    def close(self) -> None:
        """Close the connection and stop the thread."""
        if self._loop.is_closed():
            return
        self.interrupt()
        if self._client.is_connected:
            with suppress(Unavailable):
                self._call(self._client.close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def _call[ResultT](self, coroutine: Coroutine[Any, Any, ResultT]) -> ResultT:
        try:
            return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()
        except nats.errors.MaxPayloadError as error:
            raise PayloadTooLarge("the NATS server's max_payload must be at least 1 MiB") from error
        except (nats.errors.Error, OSError, CancelledError) as error:
            if isinstance(error, BadRequestError) and error.err_code == _MESSAGE_TOO_LARGE:
                raise Unavailable(f"the bus broker refused the message: {error}", code="bus_refused") from error
            if isinstance(error, ServiceUnavailableError) and error.code is None:
                message = "JetStream does not answer: start the NATS server with --jetstream"
                raise Unavailable(message, code="bus_unavailable") from error
            if "authorization" in str(error).lower():
                raise Forbidden(f"the bus broker denied access: {error}", code="bus_forbidden") from error
            raise Unavailable(f"the bus broker is unavailable: {error}", code="bus_unavailable") from error

    async def _connect(self) -> JetStreamContext:
        async with self._connecting:
            if not self._client.is_connected:
                self._client = _Client()
                self._subscribed.clear()
                await self._client.connect(
                    **self._url.connect_options(),
                    allow_reconnect=False,
                    max_reconnect_attempts=1,
                    reconnect_time_wait=0,
                    connect_timeout=TIMEOUT_SECONDS,
                    error_cb=_log_error,
                    closed_cb=self._wake,
                )
            return self._client.jetstream(timeout=TIMEOUT_SECONDS)

    async def _wake(self, *_: object) -> None:
        self._woken_at = self._loop.time()
        self._changed.set()

    async def _ensure_stream(self, stream: str) -> api.StreamInfo:
        jetstream = await self._connect()
        with suppress(NotFoundError):
            return await jetstream.stream_info(stream_name(stream))
        # The server reserves a stream's whole byte limit. Streams that only the relay writes need none, because the
        # relay checks their size before each publish.
        reserved = self._url.stream_mib or stream in (REQUEST_STREAM, RESPONSE_STREAM)
        limit = self._limits.size_bytes + MAX_ENTRY_BYTES
        try:
            return await self._create_stream(jetstream, stream, limit if reserved else None)
        except BadRequestError as error:
            if error.err_code != _MAX_BYTES_REQUIRED:
                raise
            return await self._create_stream(jetstream, stream, limit)

    async def _create_stream(self, jetstream: JetStreamContext, stream: str, max_bytes: int | None) -> api.StreamInfo:
        try:
            await jetstream.add_stream(
                name=stream_name(stream),
                subjects=[f"{PREFIX}.{stream}.{secrets.token_hex(8)}"],
                discard=api.DiscardPolicy.NEW,
                max_msgs=self._limits.entries,
                max_bytes=max_bytes,
                num_replicas=self._url.replicas,
            )
        except BadRequestError as error:
            if error.err_code != _STREAM_EXISTS:  # Otherwise another process created it first.
                raise
        return await jetstream.stream_info(stream_name(stream))

    async def _publish(self, subject: str, data: bytes) -> int:
        jetstream = await self._connect()
        return (await jetstream.publish(subject, data)).seq

    async def _purge(self, entry: StreamEntry) -> None:
        jetstream = await self._connect()
        with suppress(NotFoundError):
            await jetstream.purge_stream(stream_name(entry.stream), seq=entry.position + 1, subject=entry.receipt)

    async def _read(self, streams: Sequence[str], seconds: float) -> list[StreamEntry]:
        deadline = self._loop.time() + seconds
        while not self._interrupted:
            self._changed.clear()
            if entries := [entry for stream in streams for entry in await self._fetch(stream)]:
                return entries
            # A subscriber can be notified before the stream has stored the message, so check again shortly after.
            await self._wait(min(deadline - self._loop.time(), max(0.01, self._loop.time() - self._woken_at)))
            if self._loop.time() >= deadline:
                break
        return []

    async def _wait(self, seconds: float) -> None:
        with suppress(TimeoutError):
            await asyncio.wait_for(self._changed.wait(), seconds)

    async def _fetch(self, stream: str) -> list[StreamEntry]:
        jetstream = await self._connect()
        if stream not in self._subscribed:
            await self._client.subscribe(f"{PREFIX}.{stream}.*", cb=self._wake)
            self._subscribed.add(stream)
        info = await self._ensure_stream(stream)
        entries: list[StreamEntry] = []
        position, subject = info.state.first_seq, _subject(info)
        with suppress(NotFoundError):  # Another reader consumed the rest.
            for _ in range(min(info.state.messages, MAX_READ_ENTRIES)):
                message = await jetstream.get_msg(stream_name(stream), seq=position)
                if message.subject != subject:
                    break
                entries.append(StreamEntry(stream, position, message.data or b"", subject))
                position += 1
        if info.state.messages and not entries:
            self._woken_at = self._loop.time()
        return entries


def _subject(info: api.StreamInfo) -> str:
    return (info.config.subjects or [""])[0]


async def _log_error(error: Exception) -> None:
    # Connection failures also reach the caller. Permission errors are only reported here.
    log.log(logging.DEBUG if isinstance(error, OSError) else logging.WARNING, "NATS error: %s", error)

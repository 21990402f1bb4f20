"""Read a provider's response body, and look at its start before the agent receives anything."""

import asyncio
import zlib
from collections.abc import AsyncIterator
from contextlib import suppress

import httpx

from oah.adapters.proxy.connection import CHUNK_BYTES
from oah.adapters.proxy.event_stream import create_decoder, has_events
from oah.adapters.proxy.failures import MAX_EVENT_BYTES, EventScanner, read_failure
from oah.core.model.providers.provider_error import ProviderFailure

PEEK_SECONDS = 5.0
"""Longest delay of a stream's opening events. A program gives up on a response that does not begin."""


class ResponseBody:
    """The decoded body of one response. `failure` is the provider's error, once it has been read."""

    def __init__(self, response: httpx.Response, *, is_model: bool) -> None:
        self.failure: ProviderFailure | None = None
        self.start = b""
        self._response = response
        self._chunks = _read_decoded(response)
        self._next: asyncio.Task[bytes | None] | None = None
        self._events = EventScanner() if is_model and response.is_success and has_events(response) else None
        self._decode = create_decoder(response)

    async def peek(self) -> ProviderFailure | None:
        """Read `start`, and return the error if the provider refused the request without any output."""
        if self._response.is_error:
            while len(self.start) < CHUNK_BYTES and (chunk := await self._read_chunk()) is not None:
                self.start += chunk
            self.failure = read_failure(self.start, self._response.status_code)
        elif self._events is not None:
            with suppress(TimeoutError):
                async with asyncio.timeout(PEEK_SECONDS):
                    await self._read_opening(self._events)
            if self._events.has_output:
                return None
        return self.failure

    async def __aiter__(self) -> AsyncIterator[bytes]:
        """Yield the whole body, including `start`."""
        yield self.start
        chunk = await (self._next or self._read_chunk())
        while chunk is not None:
            yield chunk
            chunk = await self._read_chunk()

    async def aclose(self) -> None:
        """End a read that `peek` left unfinished."""
        if self._next is not None:
            self._next.cancel()
            await asyncio.gather(self._next, return_exceptions=True)

    async def _read_opening(self, events: EventScanner) -> None:
        while not (events.has_output or events.failure) and len(self.start) < MAX_EVENT_BYTES:
            self._next = asyncio.create_task(self._read_chunk())
            await asyncio.wait([self._next])  # Cancelling the read itself would close the response.
            if (chunk := self._next.result()) is None:
                return
            self._next = None
            self.start += chunk

    async def _read_chunk(self) -> bytes | None:
        chunk = await anext(self._chunks, None)
        if chunk and self._events is not None:
            self._events.feed(self._decode(chunk))
            self.failure = self._events.failure
        return chunk


def _read_decoded(response: httpx.Response) -> AsyncIterator[bytes]:
    """Return the body in bounded parts. A gateway may compress it although the request asks for no encoding."""
    encoding = response.headers.get("content-encoding", "").lower()
    if encoding in ("", "identity"):
        return response.aiter_raw()
    if encoding not in ("gzip", "deflate"):
        raise httpx.DecodingError(f"unsupported content encoding {encoding[:40]!r}")
    return _inflate(response.aiter_raw())


async def _inflate(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    inflater = zlib.decompressobj(zlib.MAX_WBITS | 32)  # Detects the header of gzip or zlib.
    async for chunk in chunks:
        data = inflater.decompress(chunk, CHUNK_BYTES)
        while data:
            yield data
            await asyncio.sleep(0)
            data = inflater.decompress(inflater.unconsumed_tail, CHUNK_BYTES)
        if inflater.unused_data:
            raise httpx.DecodingError("data after the end of the compressed body")

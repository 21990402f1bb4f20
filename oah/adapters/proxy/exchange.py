"""Forward one admitted request to its provider, wait out rate limits, and stream the response back."""

from __future__ import annotations

import asyncio
import random
import time
import zlib
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Executor
from contextlib import aclosing
from dataclasses import dataclass
from datetime import timedelta
from tempfile import SpooledTemporaryFile

import h11
import httpx

from oah.adapters.proxy.connection import CHUNK_BYTES, AgentConnection
from oah.adapters.proxy.headers import KeyFilter, build_request_headers, parse_retry_after
from oah.adapters.proxy.metering import UsageReader, find_model
from oah.core.policy.dummy_keys import is_ordinary_text
from oah.core.policy.provider_waits import choose_wait
from oah.ports.proxy import Forward, Hold, Refuse, Ticket

MAX_REQUEST_BYTES = 64 * 1024 * 1024
_SPOOL_BYTES = 256 * 1024
"""A longer request waits on disk, because it may have to be sent again."""
_JITTER_SECONDS = 0.25
_TIMEOUTS = {"timeout": httpx.Timeout(900, connect=30).as_dict()}


@dataclass(frozen=True, slots=True)
class Upstream:
    """What all exchanges share. `threads` runs a ticket's blocking methods, and `save_soon` its `save`."""

    client: httpx.AsyncClient
    threads: Executor
    save_soon: Callable[[Ticket], None]


class Exchange:
    """One request and its response."""

    def __init__(self, upstream: Upstream, agent: AgentConnection, head: h11.Request, ticket: Ticket) -> None:
        self._upstream = upstream
        self._agent = agent
        self._head = head
        self._ticket = ticket
        self._body = SpooledTemporaryFile(_SPOOL_BYTES)  # noqa: SIM115 - closed by `run`
        self._size = 0
        self._arrived_at = time.monotonic()
        self._refusals = 0

    async def run(self) -> None:
        """Serve the request. If the agent leaves, the request to the provider is dropped too."""
        with self._body:
            async for chunk in self._agent.read_body():
                self._size += self._body.write(chunk)
                if self._size > MAX_REQUEST_BYTES:
                    message = f"the request exceeds {MAX_REQUEST_BYTES} bytes"
                    return await self._agent.refuse(Refuse(413, "request_too_large", message))
            tasks = (asyncio.create_task(self._serve()), asyncio.create_task(self._agent.wait_until_closed()))
            try:
                done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
            return done.pop().result()

    async def _serve(self) -> None:
        while True:
            decision = await asyncio.wrap_future(self._upstream.threads.submit(self._ticket.admit))
            if isinstance(decision, Refuse):
                return await self._agent.refuse(decision)
            wait = decision.wait if isinstance(decision, Hold) else await self._try_forward(decision)
            if wait is None:
                return None
            await asyncio.sleep(wait.total_seconds() + random.uniform(0, _JITTER_SECONDS))

    async def _try_forward(self, route: Forward) -> timedelta | None:
        """Send the request once. Return None if the agent has its response, or the time until the next admission."""
        keys = KeyFilter(route.keys.values())
        try:
            async with aclosing(await self._upstream.client.send(self._build_request(route), stream=True)) as response:
                chunks, start = _read_decoded(response), b""
                if response.status_code == httpx.codes.TOO_MANY_REQUESTS:
                    start = await _read_start(chunks)
                    if await self._hold_key(response, start):
                        return timedelta(0)
                if response.is_success:
                    keys = KeyFilter(key for key in route.keys.values() if not is_ordinary_text(key))
                await self._relay(response, start, chunks, keys)
        except (httpx.HTTPError, httpx.InvalidURL, zlib.error) as error:
            if self._agent.can_respond:
                reason = keys.mask(f"{type(error).__name__}: {error}".encode()).decode()
                await self._agent.refuse(Refuse(502, "api_error", f"cannot reach {route.origin}: {reason}"), retry=True)
        return None

    def _build_request(self, route: Forward) -> httpx.Request:
        headers = build_request_headers(self._head.headers, route.keys)
        if self._size or self._head.method not in (b"GET", b"HEAD"):
            headers.append((b"content-length", b"%d" % self._size))
        return httpx.Request(
            self._head.method.decode(),
            httpx.URL(route.origin).copy_with(raw_path=self._head.target),
            headers=headers,
            content=self._replay_body() if self._size else None,
            extensions=_TIMEOUTS,
        )

    async def _replay_body(self) -> AsyncIterator[bytes]:
        self._body.seek(0)
        while chunk := self._body.read(CHUNK_BYTES):
            yield chunk

    async def _hold_key(self, response: httpx.Response, start: bytes) -> bool:
        """Hold the key after a 429, and return whether the request should be sent again."""
        waited = timedelta(seconds=time.monotonic() - self._arrived_at)
        stated = parse_retry_after(response.headers)
        wait = choose_wait(start.decode(errors="replace"), stated, refusals=self._refusals, waited=waited)
        if wait is None or response.headers.get("x-should-retry") == "false":
            return False
        self._refusals += 1
        await asyncio.wrap_future(self._upstream.threads.submit(self._ticket.hold_key, wait))
        return True

    async def _relay(
        self, response: httpx.Response, start: bytes, chunks: AsyncIterator[bytes], keys: KeyFilter
    ) -> None:
        """Pass the response on. Usage is reported before the agent gets bytes that could prompt its next request."""
        reader = self._create_reader(response)
        await self._agent.start_response(response.status_code, keys.filter_headers(response.headers.raw))
        await self._agent.write(keys.feed(start))
        try:
            async for chunk in chunks:
                if reader is not None and reader.feed(chunk):
                    self._report(reader)
                await self._agent.write(keys.feed(chunk))
        finally:
            if reader is not None and reader.finish():
                self._report(reader)
        await self._agent.write(keys.flush())
        await self._agent.end_response()

    def _create_reader(self, response: httpx.Response) -> UsageReader | None:
        if self._head.method != b"POST" or not response.is_success:  # Reading a stored response again costs nothing.
            return None
        self._body.seek(0)
        events = "json" not in response.headers.get("content-type", "")
        return UsageReader(events=events, requested_model=find_model(self._body.read(_SPOOL_BYTES)))

    def _report(self, reader: UsageReader) -> None:
        if usage := reader.measure():
            self._ticket.report(usage, reader.model)
            self._upstream.save_soon(self._ticket)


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


async def _read_start(chunks: AsyncIterator[bytes]) -> bytes:
    start = b""
    while len(start) < CHUNK_BYTES and (chunk := await anext(chunks, None)) is not None:
        start += chunk
    return start

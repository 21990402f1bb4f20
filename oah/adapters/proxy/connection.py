"""Read one HTTP/1.1 request from an agent and write its response, within limits on size and time."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterable
from typing import Any

import h11

from oah.ports.proxy import Refuse

CHUNK_BYTES = 64 * 1024
MAX_HEAD_BYTES = 64 * 1024
_READ_SECONDS = 60
_WRITE_SECONDS = 600
_LINGER_SECONDS = 2

Headers = list[tuple[bytes, bytes]]


class AgentConnection:
    """A connection that serves a single request. Methods raise OSError, TimeoutError or `h11.ProtocolError`."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._parser = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD_BYTES)
        self._has_body = True
        self._is_raw = self._has_read_raw = False

    @property
    def can_respond(self) -> bool:
        """Whether no part of a response has been sent."""
        return not self._is_raw and self._parser.our_state in (h11.IDLE, h11.SEND_RESPONSE)

    async def read_head(self) -> h11.Request:
        """Read the request line and the headers."""
        async with asyncio.timeout(_READ_SECONDS):
            event = await self._next_event()
        if not isinstance(event, h11.Request):
            raise ConnectionResetError
        self._has_body = event.method != b"HEAD"
        return event

    async def read_body(self) -> AsyncIterator[bytes]:
        """Yield the request's body."""
        if self._parser.they_are_waiting_for_100_continue:
            await self._send(h11.InformationalResponse(status_code=100, headers=[]))
        while isinstance(event := await self._next_event(), h11.Data):
            yield event.data

    async def wait_until_closed(self) -> None:
        """Return when the agent has closed the connection."""
        while await self._reader.read(CHUNK_BYTES):
            pass

    async def read_raw(self, size: int) -> bytes:
        """Return the next bytes after the request's head, or none at the end of the stream."""
        buffered, self._has_read_raw = b"" if self._has_read_raw else self._parser.trailing_data[0], True
        return buffered or await self._reader.read(size)

    async def write_raw(self, data: bytes) -> None:
        """Send bytes as they are, or end the stream if there are none."""
        self._is_raw = True
        if data:
            await self._write(data)
        else:
            self._writer.write_eof()

    async def start_response(self, status: int, headers: Iterable[tuple[bytes, bytes]], phrase: str = "") -> None:
        """Send the status and the headers."""
        await self._send(h11.Response(status_code=status, headers=[*headers, (b"connection", b"close")], reason=phrase))

    async def write(self, data: bytes) -> None:
        """Send a part of the body, and wait while the agent does not read."""
        if data and self._has_body:
            await self._send(h11.Data(data=data))

    async def end_response(self) -> None:
        """Mark the response as complete. Without this, the agent sees a broken stream."""
        await self._send(h11.EndOfMessage())

    async def refuse(self, refusal: Refuse, *, retry: bool = False, phrase: str = "") -> None:
        """Send an error in a form that the providers' client libraries understand.

        `retry` tells the library whether to repeat the request. `phrase` is the HTTP reason phrase.
        """
        error = {"type": refusal.code, "code": refusal.code, "message": f"OAH: {refusal.message}"}
        headers = [(b"content-type", b"application/json"), (b"x-should-retry", b"true" if retry else b"false")]
        await self.start_response(refusal.status, headers, phrase)
        await self.write(json.dumps({"type": "error", "error": error}).encode())
        await self.end_response()

    async def linger(self) -> None:
        """Let the agent read the response. Closing a socket with unread input would reset the connection."""
        async with asyncio.timeout(_LINGER_SECONDS):
            self._writer.write_eof()
            await self.wait_until_closed()

    def close(self) -> None:
        """Close the socket."""
        self._writer.transport.abort()

    async def _next_event(self) -> Any:
        while (event := self._parser.next_event()) is h11.NEED_DATA:
            async with asyncio.timeout(_READ_SECONDS):
                self._parser.receive_data(await self._reader.read(CHUNK_BYTES))
        return event

    async def _send(self, event: h11.Event) -> None:
        await self._write(self._parser.send(event) or b"")

    async def _write(self, data: bytes) -> None:
        self._writer.transport.set_write_buffer_limits(0)  # Closing must not drop buffered output.
        self._writer.write(data)
        async with asyncio.timeout(_WRITE_SECONDS):
            await self._writer.drain()

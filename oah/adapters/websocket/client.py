"""Connect an API process to workers' private endpoints, with one connection per terminal and one per writer."""

import json
from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from typing import Any
from urllib.parse import quote, urlencode

from websockets.asyncio.client import ClientConnection, connect
from websockets.exceptions import ConnectionClosed, InvalidHandshake, InvalidStatus

from oah.core.dialogue.frames import LONGEST_FRAME, Frame, Note, decoded, encoded
from oah.errors import Conflict, NotFound, OahError, Unavailable
from oah.ports.attach import TerminalLocation, WorkerConnection

_OPEN_SECONDS = 5.0
_MAX_QUEUED_FRAMES = 64


class WebSocketClientConnection:
    """A WebSocket connection to a worker."""

    def __init__(self, connection: ClientConnection) -> None:
        self._connection = connection

    async def receive(self) -> Frame | None:
        """Return the next valid frame, or None once the connection is closed."""
        while True:
            try:
                frame = decoded(await self._connection.recv())
            except ConnectionClosed, OSError:
                return None
            if frame is not None:
                return frame

    async def send_note(self, kind: str, data: Mapping[str, Any]) -> None:
        """Send a control frame. Raises Unavailable if the connection is closed."""
        await self._send(encoded(Note(kind, data)))

    async def send_keys(self, data: bytes) -> None:
        """Send key presses. Raises Unavailable if the connection is closed."""
        await self._send(data)

    async def _send(self, message: bytes | str) -> None:
        try:
            await self._connection.send(message)
        except (ConnectionClosed, OSError) as error:
            raise _unreachable_error() from error


class WebSocketWorkerClient:
    """WebSocket implementation of the worker client port in `oah.ports.attach`."""

    @asynccontextmanager
    async def open_output(self, place: TerminalLocation) -> AsyncGenerator[WorkerConnection]:
        """Open a connection that streams the session's terminal output."""
        async with self._open(place, "terminal", {}) as connection:
            yield connection

    @asynccontextmanager
    async def open_input(self, place: TerminalLocation, *, by: str, takeover: bool) -> AsyncGenerator[WorkerConnection]:
        """Open a connection for typing into the session's terminal."""
        query = {"by": by, **({"takeover": "1"} if takeover else {})}
        async with self._open(place, "keyboard", query) as connection:
            yield connection

    async def fetch_screen(self, place: TerminalLocation) -> Mapping[str, Any]:
        """Fetch the current screen. The worker sends it as the first WebSocket frame, so no HTTP client is needed."""
        async with self._open(place, "screen", {}) as connection:
            frame = await connection.receive()
        if not isinstance(frame, Note):
            raise _unreachable_error()
        return frame.data

    @asynccontextmanager
    async def _open(
        self, place: TerminalLocation, endpoint: str, query: Mapping[str, str]
    ) -> AsyncGenerator[WebSocketClientConnection]:
        path = f"/sessions/{quote(place.session_id, safe='')}/{endpoint}"
        url = f"ws://{place.address}{path}" + (f"?{urlencode(query)}" if query else "")
        try:
            connection = await connect(
                url,
                additional_headers={"Authorization": f"Bearer {place.token}"},
                compression=None,
                proxy=None,
                open_timeout=_OPEN_SECONDS,
                close_timeout=1,
                max_size=LONGEST_FRAME,
                max_queue=_MAX_QUEUED_FRAMES,
            )
        except InvalidStatus as error:
            raise _translate_handshake_error(error) from error
        except (OSError, InvalidHandshake, TimeoutError) as error:
            raise _unreachable_error() from error
        try:
            yield WebSocketClientConnection(connection)
        finally:
            await connection.close()


def _unreachable_error() -> Unavailable:
    return Unavailable("the worker is not responding", code="worker_unreachable")


def _translate_handshake_error(error: InvalidStatus) -> OahError:
    status = error.response.status_code
    try:
        problem = json.loads(error.response.body or b"{}")
        code, message = str(problem["code"]), str(problem["title"])
    except ValueError, KeyError, TypeError:
        return _unreachable_error()
    if status == 404:
        return NotFound(message, code=code)
    if status == 409:
        return Conflict(message, code=code)
    return _unreachable_error()

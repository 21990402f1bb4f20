"""View and type into an agent's live terminal.

Frames are `Snapshot`, `Output` or `Note` objects from `oah.core.dialogue.frames`::

    with client.attach(run_id=run, write=True) as terminal:
        for frame in terminal.frames():
            ...
            terminal.type(b"y")
"""

from collections.abc import Iterator
from contextlib import ExitStack

import httpx
lazy from websockets.exceptions import ConnectionClosed, InvalidHandshake, InvalidProxy, InvalidStatus

from oah.client.base import ClientBase, omit_none, quote_id
from oah.client.encoding import Ref
from oah.client.endpoint import is_loopback
from oah.client.transport import Transport, error_from_response
from oah.core import documents
from oah.errors import InvalidRequest, Unavailable
from oah.tls import create_client_context
lazy from oah.core.dialogue.frames import LONGEST_FRAME, SUBPROTOCOL, Frame, Note, decoded, encoded

OPEN_TIMEOUT_SECONDS = 10.0
ABNORMAL_CLOSURE = 1006


class TerminalCalls(ClientBase):
    """Client methods for live terminals."""

    def screen(self, *, run_id: Ref | None = None, session_id: Ref | None = None) -> documents.Screen:
        """Get the current screen of a run or session. Pass exactly one of the IDs.

        Args:
            run_id: ID of the run.
            session_id: ID of the session.

        Returns:
            The screen's text `lines` and `cursor` position.

        Raises:
            NotFound: `no_terminal` if the agent has no terminal.
            Conflict: `run_not_active` if the run has finished.
        """
        return self._fetch(documents.Screen, "GET", f"/v1/{_target_path(run_id, session_id)}/screen")

    def attach(
        self,
        *,
        run_id: Ref | None = None,
        session_id: Ref | None = None,
        write: bool = False,
        takeover: bool = False,
    ) -> Terminal:
        """Attach to the terminal of a run or session. Pass exactly one of the IDs.

        Args:
            run_id: Run to follow until it ends.
            session_id: Session to follow across runs.
            write: Request write access, which only one viewer can have.
            takeover: Take write access from the current writer.

        Returns:
            The connected terminal, which is a context manager.

        Raises:
            NotFound: If the run or session does not exist.
            Conflict: `run_not_active` if the run has finished.
        """
        subject = _target_path(run_id, session_id)
        return self._api.await_allowance(lambda: Terminal(self._api, subject, write=write, takeover=takeover))


def _target_path(run_id: Ref | None, session_id: Ref | None) -> str:
    if (run_id is None) == (session_id is None):
        raise InvalidRequest("exactly one of run_id and session_id is required")
    return f"runs/{quote_id(run_id)}" if run_id is not None else f"sessions/{quote_id(session_id or '')}"


class Terminal:
    """A connection to a live terminal. Once it ends, `code` and `reason` hold the WebSocket close status."""

    def __init__(self, api: Transport, subject: str, *, write: bool, takeover: bool) -> None:
        self._closed_error = ConnectionClosed
        self.code: int | None = None
        self.reason = ""
        scheme, rest = api.url.split("://", 1)
        query = httpx.QueryParams(omit_none(write="1" if write else None, takeover="1" if takeover else None))
        url = f"{'wss' if scheme == 'https' else 'ws'}://{rest.rstrip('/')}/v1/{subject}/terminal"
        self._stack = ExitStack()
        try:
            self._connection = self._stack.enter_context(
                api.open_websocket(
                    f"{url}?{query}" if query else url,
                    additional_headers=api.identity_headers,
                    subprotocols=[SUBPROTOCOL],
                    compression=None,
                    ssl=create_client_context() if scheme == "https" else None,
                    proxy=None if is_loopback(api.url) else True,
                    open_timeout=OPEN_TIMEOUT_SECONDS,
                    close_timeout=2,
                    max_size=LONGEST_FRAME,
                )
            )
        except InvalidStatus as error:
            rejection = error.response
            response = httpx.Response(
                rejection.status_code, headers=dict(rejection.headers.raw_items()), content=bytes(rejection.body or b"")
            )
            raise error_from_response(response) from error
        except ImportError, InvalidProxy:
            raise InvalidRequest(
                "cannot attach through the configured proxy", hint="for SOCKS, install python-socks"
            ) from None
        except (OSError, InvalidHandshake, TimeoutError) as error:
            raise api.connection_error(error) from error

    def __enter__(self) -> Terminal:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Detach from the terminal. Safe to call more than once."""
        self._stack.close()

    def receive(self, timeout: float | None = None) -> Frame | None:
        """Receive the next frame, which is a `Snapshot`, an `Output` or a `Note` from `oah.core.dialogue.frames`.

        Args:
            timeout: Maximum wait in seconds, or None to wait indefinitely.

        Returns:
            The frame, or None after a timeout or close. `code` is set if the connection closed.
        """
        while self.code is None:
            try:
                frame = decoded(self._connection.recv(timeout=timeout))
            except TimeoutError:
                return None
            except (self._closed_error, OSError) as error:
                closed = error.rcvd if isinstance(error, self._closed_error) else None
                self.code, self.reason = (
                    (closed.code, closed.reason) if closed else (ABNORMAL_CLOSURE, "the connection broke")
                )
                return None
            if frame is not None:
                return frame
        return None

    def frames(self) -> Iterator[Frame]:
        """Yield frames until the connection closes."""
        while (frame := self.receive()) is not None:
            yield frame

    def type(self, keys: bytes) -> None:
        """Send keystrokes. The server responds to rejected input with a `refused` note.

        Args:
            keys: Raw bytes to type.

        Raises:
            Unavailable: If the connection is closed.
        """
        self._send(keys)

    def resize(self, *, rows: int, columns: int) -> None:
        """Resize the terminal. Requires write access.

        Args:
            rows: New height in lines.
            columns: New width in characters.

        Raises:
            Unavailable: If the connection is closed.
        """
        self._send(encoded(Note("resize", {"rows": rows, "cols": columns})))

    def ask(self) -> None:
        """Request a new `Snapshot` frame.

        Raises:
            Unavailable: If the connection is closed.
        """
        self._send(encoded(Note("snapshot", {})))

    def _send(self, message: bytes | str) -> None:
        try:
            self._connection.send(message)
        except (self._closed_error, OSError) as error:
            raise Unavailable("the terminal is detached", code="detached") from error

"""Serve a worker's health and metrics without authentication, and its terminals with a token.

Each worker generates a token and publishes it only to the registry, where API processes read it. The terminal routes
are `GET /sessions/{id}/screen` and the WebSockets `/sessions/{id}/terminal` and `/sessions/{id}/keyboard`. The
WebSocket `/sessions/{id}/files` needs the token too.
"""

import hmac
import json
import logging
import threading
from collections.abc import Callable
from typing import Any

from oah.core.dialogue.frames import Note, encoded
from oah.core.model.ids import SessionId
from oah.errors import Unavailable
from oah.ports.attach import LiveTerminal, LiveTerminals
from oah.ports.clock import Clock
from oah.ports.telemetry import Telemetry
from oah.ports.worker_server import (
    EndpointConnection,
    EndpointRequest,
    EndpointResponse,
    EndpointServer,
    EndpointServerFactory,
)
from oah.runtime.component import ThreadComponent
from oah.runtime.probe import ProbeRoutes
from oah.worker.attach.stream import KeyboardStream, TerminalStream
from oah.worker.attach.write_lease import WriteLeases

log = logging.getLogger(__name__)

MAX_VIEWERS = 200
"""Maximum WebSocket connections. An API process uses one per terminal and one per writer."""
_SESSIONS = "sessions"


class AttachServer(ThreadComponent):
    """The worker's private HTTP and WebSocket server."""

    def __init__(
        self,
        *,
        host: str,
        port: int,
        token: str,
        pages: ProbeRoutes,
        terminals: LiveTerminals,
        serve_files: Callable[[EndpointConnection, SessionId], None],
        open_server: EndpointServerFactory,
        clock: Clock,
        telemetry: Telemetry,
    ) -> None:
        super().__init__("endpoint")
        self._host, self._port = host, port
        self._token = token.encode()
        self._pages = pages
        self._serve_files = serve_files
        self._terminals = terminals
        self._open = open_server
        self._clock = clock
        self._telemetry = telemetry
        self._writers = WriteLeases()
        self._server: EndpointServer | None = None
        self._lock = threading.Lock()
        self._viewers: list[SessionId] = []
        """The session of each viewer."""

    @property
    def address(self) -> tuple[str, int] | None:
        """The listening host and port, or None before startup."""
        return None if self._server is None else self._server.address

    def run(self) -> None:
        """Serve until stopped. Raises `Unavailable` if no port can be bound."""
        self._server = self._bind()
        self.mark_started()
        if self.stopping.is_set():
            self._server.shutdown()
        self._server.serve()

    def _bind(self) -> EndpointServer:
        """Bind the configured port, or any free port if it is taken. Clients find the address in the registry."""
        try:
            return self._open(
                host=self._host, port=self._port, page=self._handle_request, websocket_handler=self._handle_websocket
            )
        except Unavailable:
            if self._port == 0:
                raise
        server = self._open(
            host=self._host, port=0, page=self._handle_request, websocket_handler=self._handle_websocket
        )
        log.warning(
            "port %d is taken, so metrics and probes are on port %d; set OAH_WORKER__PORT for a fixed one",
            self._port,
            server.address[1],
        )
        return server

    def interrupt(self) -> None:
        """Shut down the server and close all connections."""
        if self._server is not None:
            self._server.shutdown()

    # --- HTTP ---

    def _handle_request(self, request: EndpointRequest) -> EndpointResponse | None:
        """Return an HTTP response, or None to accept a WebSocket upgrade."""
        parts = request.path.strip("/").split("/")
        if parts[0] != _SESSIONS or len(parts) != 3:
            return EndpointResponse(*self._pages.handle(request.path))
        if not hmac.compare_digest(request.token.encode("utf-8", "replace"), self._token):
            return _problem(401, "unauthorized", "this worker's attach token is required")
        session_id, resource = SessionId(parts[1]), parts[2]
        if resource == "screen" and not request.upgrades:
            live = self._terminals.find(session_id)
            return (
                _no_terminal_response()
                if live is None
                else EndpointResponse(200, _json(_serialize_screen(live)), "application/json")
            )
        if resource not in ("screen", "terminal", "keyboard", "files") or not request.upgrades:
            return _problem(404, "not_found", f"page {request.path} not found")
        return None if resource == "files" else self._check_upgrade(session_id, resource, request)

    def _check_upgrade(self, session_id: SessionId, resource: str, request: EndpointRequest) -> EndpointResponse | None:
        if len(self._viewers) >= MAX_VIEWERS:
            return _problem(503, "too_many_viewers", "this worker has too many viewers")
        if resource != "keyboard":
            return _no_terminal_response() if self._terminals.find(session_id) is None else None
        by = self._writers.get_holder(session_id)
        if by is not None and "takeover" not in request.query:
            return _problem(409, "writer_present", f"{by} has control of the keyboard")
        return None

    # --- WebSockets ---

    def _handle_websocket(self, connection: EndpointConnection) -> None:
        _, session, resource = connection.request.path.strip("/").split("/")
        session_id = SessionId(session)
        if resource == "files":
            self._serve_files(connection, session_id)
            return
        self._change_viewers(self._viewers.append, session_id)
        try:
            if resource == "keyboard":
                self._stream_input(connection, session_id)
            else:
                self._stream_output(connection, session_id, once=resource == "screen")
            connection.close()
        finally:
            self._change_viewers(self._viewers.remove, session_id)

    def _stream_output(self, connection: EndpointConnection, session_id: SessionId, *, once: bool) -> None:
        live = self._terminals.find(session_id)
        if live is None:
            connection.send(encoded(Note("end", {"reason": "agent_ended"})))
        elif once:
            connection.send(encoded(Note("screen", _serialize_screen(live))))
        else:
            TerminalStream(connection, live, writers=self._writers, clock=self._clock, telemetry=self._telemetry).run()

    def _stream_input(self, connection: EndpointConnection, session_id: SessionId) -> None:
        by = connection.request.query.get("by", "")[:200]
        writer = self._writers.acquire(session_id, by, takeover="takeover" in connection.request.query)
        if writer is None:
            note = {"code": "writer_present", "message": "another viewer has control of the keyboard"}
            connection.send(encoded(Note("refused", note)))
            return
        self._update_gauges()
        try:
            KeyboardStream(connection, session_id, writer, self._terminals).run()
        finally:
            live = self._terminals.find(session_id)
            if self._writers.release(session_id, writer) and live is not None:
                live.detach_writer()
            self._update_gauges()

    def has_viewer(self, session_id: SessionId) -> bool:
        """Return whether a viewer is attached to the session's terminal."""
        with self._lock:
            return session_id in self._viewers

    def _change_viewers(self, change: Callable[[SessionId], None], session_id: SessionId) -> None:
        with self._lock:
            change(session_id)
        self._update_gauges()

    def _update_gauges(self) -> None:
        writers = len(self._writers)
        self._telemetry.gauge("oah_viewers", writers, kind="write")
        self._telemetry.gauge("oah_viewers", max(len(self._viewers) - writers, 0), kind="read")


def _serialize_screen(live: LiveTerminal) -> dict[str, Any]:
    """Serialize a terminal's current screen."""
    state, screen = live.state(), live.screen()
    return {
        "lines": list(screen.lines),
        "rows": state.rows,
        "cols": state.columns,
        "cursor": {"row": screen.row, "column": screen.column},
        "alternate": screen.alternate,
        "damaged": screen.damaged,
        "run_id": state.run_id,
        "attempt": state.attempt,
        "alive": not state.ended,
    }


def _json(value: object) -> bytes:
    return json.dumps(value).encode() + b"\n"


def _problem(status: int, code: str, title: str) -> EndpointResponse:
    return EndpointResponse(status, _json({"code": code, "title": title}), "application/json")


def _no_terminal_response() -> EndpointResponse:
    return _problem(404, "no_terminal", "the session has no agent terminal on this worker")

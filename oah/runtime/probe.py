"""HTTP liveness, readiness and metrics endpoints for processes without an API.

The endpoints are read-only and expose no secrets. All return JSON except `/metrics`.
"""

import json
import logging
from collections.abc import Callable, Mapping, Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import urlsplit

from oah.errors import OahError
from oah.runtime.component import ThreadComponent
from oah.runtime.listeners import bind_server

log = logging.getLogger(__name__)

type Exposition = Callable[[], tuple[bytes, str]]
"""Function that returns encoded metrics and their content type."""

REQUEST_TIMEOUT = 5
"""Client socket timeout in seconds. Each connection serves one request."""

STOP_POLL_SECONDS = 0.25
"""Seconds between checks for a stop request."""

_BACKLOG = 128


class ProbeRoutes:
    """Handlers for `/healthz`, `/readyz`, `/metrics` and additional paths.

    `reasons` returns readiness failures and `stuck` returns liveness failures; an empty result means healthy. `pages`
    maps additional paths to functions whose results are served as JSON.
    """

    def __init__(
        self,
        *,
        reasons: Callable[[], Sequence[str]],
        metrics: Exposition,
        pages: Mapping[str, Callable[[], Any]] | None = None,
        stuck: Callable[[], Sequence[str]] = list,
    ) -> None:
        self._readiness_failures = reasons
        self._liveness_failures = stuck
        self._metrics = metrics
        self._pages = dict(pages or {})

    def handle(self, path: str) -> tuple[int, bytes, str]:
        """Return the status, body and content type for a path."""
        if path == "/metrics":
            body, content_type = self._metrics()
            return 200, body, content_type
        if path == "/healthz":
            reasons = list(self._liveness_failures())
            return (
                _json_response(503, {"status": "stuck", "reasons": reasons})
                if reasons
                else _json_response(200, {"status": "alive"})
            )
        if path == "/readyz":
            reasons = list(self._readiness_failures())
            return (
                _json_response(503, {"status": "unready", "reasons": reasons})
                if reasons
                else _json_response(200, {"status": "ready"})
            )
        if path in self._pages:
            return self._render_page(self._pages[path])
        return _json_response(404, {"code": "not_found", "title": f"page {path} not found"})

    @staticmethod
    def _render_page(page: Callable[[], Any]) -> tuple[int, bytes, str]:
        try:
            return _json_response(200, page())
        except OahError as error:
            return _json_response(503 if error.retryable else 500, {"code": error.code, "title": error.message})


class ProbeServer(ThreadComponent):
    """Serves `ProbeRoutes` in a process that has no other HTTP server.

    The constructor binds the port, so that a taken one stops the process before any thread starts. It raises
    `Unavailable` with the name of the port's `setting`.
    """

    def __init__(
        self,
        *,
        host: str,
        port: int,
        setting: str,
        reasons: Callable[[], Sequence[str]],
        metrics: Exposition,
        pages: Mapping[str, Callable[[], Any]] | None = None,
    ) -> None:
        super().__init__("probe")
        self._routes = ProbeRoutes(reasons=reasons, metrics=metrics, pages=pages)
        self._listener = bind_server(host, port, setting=setting, backlog=_BACKLOG)
        self.address: tuple[str, int] = (host, self._listener.getsockname()[1])

    def run(self) -> None:
        """Serve requests until stopped."""
        with ThreadingHTTPServer(self.address, self._build_handler(), bind_and_activate=False) as server:
            server.socket.close()
            server.socket = self._listener
            server.daemon_threads = True
            server.timeout = STOP_POLL_SECONDS
            self.mark_started()
            while not self.stopping.is_set():
                server.handle_request()

    def _build_handler(self) -> type[BaseHTTPRequestHandler]:
        answer = self._routes.handle

        class Handler(BaseHTTPRequestHandler):
            timeout = REQUEST_TIMEOUT

            def do_GET(self) -> None:
                status, body, content_type = answer(urlsplit(self.path).path)
                self.send_response(status)
                self.send_header("Content-Type", content_type)
                self.send_header("Content-Length", str(len(body)))
                self.send_header("Cache-Control", "no-store")
                self.end_headers()
                if self.command != "HEAD":
                    self.wfile.write(body)

            do_HEAD = do_GET  # noqa: N815 (names of the standard library)

            def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 (as above)
                log.debug("probe %s", format % args)

        return Handler


def _json_response(status: int, value: Any) -> tuple[int, bytes, str]:
    return status, json.dumps(value, default=str).encode() + b"\n", "application/json"

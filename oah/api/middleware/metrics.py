"""Record request counts by route template, and latency for non-streaming routes."""

from dataclasses import KW_ONLY, dataclass

from starlette.types import ASGIApp, Message, Receive, Scope, Send

from oah.ports.clock import Clock
from oah.ports.telemetry import Telemetry

METHODS = frozenset({"GET", "POST", "PATCH", "PUT", "DELETE", "HEAD", "OPTIONS"})
STREAMING_SUFFIXES = ("/events", "/subscribe", "/receive", "/mcp")


@dataclass(frozen=True, slots=True)
class MetricsMiddleware:
    """ASGI middleware for request metrics. It is outermost so that it also counts rejected requests."""

    app: ASGIApp
    _: KW_ONLY
    telemetry: Telemetry
    clock: Clock

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or scope["method"] not in METHODS:
            await self.app(scope, receive, send)
            return
        started_at = self.clock.monotonic()
        status = 500

        async def watched(message: Message) -> None:
            nonlocal status
            if message["type"] == "http.response.start":
                status = message["status"]
            await send(message)

        try:
            await self.app(scope, receive, watched)
        finally:
            route = getattr(scope.get("route"), "path", "other")
            self.telemetry.count("oah_http_requests_total", route=route, method=scope["method"], status=str(status))
            if not route.endswith(STREAMING_SUFFIXES):
                self.telemetry.observe("oah_http_request_seconds", self.clock.monotonic() - started_at, route=route)

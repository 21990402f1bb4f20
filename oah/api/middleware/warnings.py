"""Report likely mistakes in `OAH-Warning` response headers, without failing the request."""

from collections.abc import Collection, Iterator
from urllib.parse import parse_qsl

from fastapi.dependencies.models import Dependant
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from oah.core.parsing.names import did_you_mean

HEADER = b"oah-warning"
MAX_WARNINGS = 5
MAX_NAME_LENGTH = 64
PAGING = frozenset({"cursor", "limit"})
"""Clients send these to every list, including the short ones that have a single page."""


def warn_if_unknown(response: Response, kind: str, name: str, known: Collection[str]) -> None:
    """Add a warning with the nearest known name, unless `name` is known."""
    if name not in known:
        response.raw_headers.append(_warning(kind, name, known))


def _warning(kind: str, name: str, known: Collection[str]) -> tuple[bytes, bytes]:
    name = name[:MAX_NAME_LENGTH]
    return HEADER, f"unknown {kind} {name!a}{did_you_mean(name, known)}".encode()


class UnknownParameterWarnings:
    """ASGI middleware that warns about query parameters that the route ignores."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http" or not scope["query_string"]:
            await self._app(scope, receive, send)
            return

        async def send_with_warnings(message: Message) -> None:
            dependant = getattr(scope.get("route"), "dependant", None)
            if message["type"] == "http.response.start" and dependant is not None:
                known = set(_declared_parameters(dependant))
                given = dict(parse_qsl(scope["query_string"].decode("latin-1"), keep_blank_values=True))
                unknown = sorted(given.keys() - known - PAGING)[:MAX_WARNINGS]
                warnings = [_warning("query parameter", name, known) for name in unknown]
                message["headers"] = [*message.get("headers", ()), *warnings]
            await send(message)

        await self._app(scope, receive, send_with_warnings)


def _declared_parameters(dependant: Dependant) -> Iterator[str]:
    yield from (parameter.alias for parameter in dependant.query_params)
    for dependency in dependant.dependencies:
        yield from _declared_parameters(dependency)

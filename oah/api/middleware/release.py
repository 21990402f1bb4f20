"""Name this release in each response, so that a client needs no request of its own to check it."""

from starlette.types import ASGIApp, Message, Receive, Scope, Send


class ReleaseHeader:
    """ASGI middleware that adds the header `OAH-Version`."""

    def __init__(self, app: ASGIApp, *, version: str) -> None:
        self._app = app
        self._header = (b"oah-version", version.encode())

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_header(message: Message) -> None:
            if message["type"] == "http.response.start":
                message["headers"] = [*message.get("headers", ()), self._header]
            await send(message)

        await self._app(scope, receive, send_with_header)

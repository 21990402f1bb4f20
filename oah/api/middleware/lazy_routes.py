"""Load the rest of an application's routes for the first request that none of its current routes serves."""

from __future__ import annotations

from collections.abc import Callable

from starlette.concurrency import run_in_threadpool
from starlette.routing import Match, Router
from starlette.types import ASGIApp, Receive, Scope, Send


class LazyRoutes:
    """ASGI middleware that runs last, so that only the complete router ever answers with 404, 405 or a redirect.

    `load` does the slow work in a thread, while other requests continue. It returns the function that changes the
    router, which is called once and in the event loop.
    """

    def __init__(self, app: ASGIApp, *, router: Router, load: Callable[[], Callable[[], None]]) -> None:
        self._app = app
        self._router = router
        self._load = load
        self._is_complete = False

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if not (self._is_complete or scope["type"] == "lifespan" or self._has_route(scope)):
            await self._complete()
        await self._app(scope, receive, send)

    def _has_route(self, scope: Scope) -> bool:
        return any(route.matches(scope)[0] is Match.FULL for route in self._router.routes)

    async def _complete(self) -> None:
        install = await run_in_threadpool(self._load)
        if not self._is_complete:  # Another request may have waited for the same load.
            install()
            self._is_complete = True

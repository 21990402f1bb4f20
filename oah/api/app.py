"""Build the FastAPI application with its routes, middleware and background threads."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial

from fastapi import FastAPI

from oah.api import problems
from oah.api.auth import AuthMiddleware
from oah.api.context import ApiContext
from oah.api.middleware.body_limit import BodyLimit
from oah.api.middleware.lazy_routes import LazyRoutes
from oah.api.middleware.metrics import MetricsMiddleware
from oah.api.middleware.short_ids import ShortIds
from oah.api.middleware.warnings import UnknownParameterWarnings
from oah.api.routes import access, diffs, events, health, logins, runs, sessions, steps, submit
from oah.api.state import ApiState

PROMPT_ROUTERS = (
    submit.router,
    runs.router,
    sessions.router,
    events.router,
    steps.router,
    diffs.router,
    access.router,
    logins.router,
    health.router,
)
"""The routers that `oah exec` needs to run a prompt on a private server."""


def create_app(context: ApiContext, *, lazy_routes: bool = False) -> FastAPI:
    """Create the application. Its `ApiState` is available as `app.state.oah`.

    With `lazy_routes`, it starts with `PROMPT_ROUTERS`, and loads the others for the first request that needs them.
    """
    state = ApiState(context)

    @asynccontextmanager
    async def lifespan(_: FastAPI) -> AsyncIterator[None]:
        state.streams.attach(asyncio.get_running_loop())
        state.fanouts.attach(asyncio.get_running_loop())
        state.mailbox_notifier.attach(asyncio.get_running_loop())
        state.start()
        try:
            yield
        finally:
            await asyncio.to_thread(state.stop)

    app = FastAPI(lifespan=lifespan, openapi_url=None)
    app.state.oah = state
    problems.install(app)
    if lazy_routes:
        app.router.routes = [route for router in PROMPT_ROUTERS for route in router.routes]
        app.add_middleware(LazyRoutes, router=app.router, load=partial(_load_routes, app, context.version))
    else:
        install = _load_routes(app, context.version)
        install()
    # Middleware runs in reverse order of registration, so metrics and authentication come first.
    app.add_middleware(UnknownParameterWarnings)
    app.add_middleware(ShortIds, store=context.store.short_ids)
    app.add_middleware(BodyLimit, limit=context.body_bytes, clock=context.clock)
    app.add_middleware(AuthMiddleware, mode=context.auth, keyring=state.keyring)
    app.add_middleware(MetricsMiddleware, telemetry=context.telemetry, clock=context.clock)
    return app


def _load_routes(app: FastAPI, version: str) -> Callable[[], None]:
    """Import all routes, and return the function that installs them."""
    from oah.api.all_routes import install_routes  # noqa: PLC0415 - a private server rarely needs them

    return partial(install_routes, app, version)

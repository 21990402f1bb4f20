"""Build the FastAPI application with its routes, middleware and background threads."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI

from oah.api import problems
from oah.api.auth import AuthMiddleware
from oah.api.console.site import install_console
from oah.api.context import ApiContext
from oah.api.middleware.body_limit import BodyLimit
from oah.api.middleware.metrics import MetricsMiddleware
from oah.api.middleware.short_ids import ShortIds
from oah.api.middleware.warnings import UnknownParameterWarnings
from oah.api.openapi.browser import install_docs
from oah.api.routes import (
    access,
    activity,
    agent_offers,
    bus,
    dead_letters,
    diffs,
    events,
    files,
    fleet,
    health,
    jobs,
    logins,
    mailbox_subscriptions,
    mailboxes,
    messages,
    pauses,
    pools,
    ready_queue,
    repositories,
    requeue,
    rollouts,
    runs,
    schedules,
    secrets,
    session_messages,
    sessions,
    steps,
    submit,
    terminal,
    usage,
    watches,
    webhooks,
)
from oah.api.state import ApiState

ROUTERS = (
    health.router,
    sessions.router,
    submit.router,
    requeue.router,
    runs.router,
    steps.router,
    diffs.router,
    files.router,
    usage.router,
    activity.router,
    agent_offers.router,
    events.router,
    terminal.router,
    fleet.router,
    pools.router,
    ready_queue.router,
    pauses.router,
    rollouts.router,
    access.router,
    logins.router,
    secrets.router,
    repositories.router,
    watches.router,
    jobs.router,
    schedules.router,
    bus.router,
    webhooks.router,
    dead_letters.router,
    mailboxes.router,
    mailbox_subscriptions.router,
    messages.router,
    session_messages.router,
)
BUSIEST = (submit.router, requeue.router, runs.router)


def create_app(context: ApiContext) -> FastAPI:
    """Create the application. Its `ApiState` is available as `app.state.oah`."""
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
    # Routes are tried in order, and `include_router` would match each request twice.
    for router in sorted(ROUTERS, key=lambda router: router not in BUSIEST):
        app.router.routes += router.routes
    install_docs(app, ROUTERS, context.version)
    app.include_router(watches.webhook_router)
    install_console(app)
    # Middleware runs in reverse order of registration, so metrics and authentication come first.
    app.add_middleware(UnknownParameterWarnings)
    app.add_middleware(ShortIds, store=context.store.short_ids)
    app.add_middleware(BodyLimit, limit=context.body_bytes, clock=context.clock)
    app.add_middleware(AuthMiddleware, mode=context.auth, keyring=state.keyring)
    app.add_middleware(MetricsMiddleware, telemetry=context.telemetry, clock=context.clock)
    return app

"""Build the FastAPI application with its routes, middleware and background threads."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI

from oah.api import problems
from oah.api.auth import AuthMiddleware
from oah.api.context import ApiContext
from oah.api.middleware.body_limit import BodyLimit
from oah.api.middleware.metrics import MetricsMiddleware
from oah.api.routes import access as tenancy
from oah.api.routes import (
    dead_letters,
    events,
    fleet,
    jobs,
    mailboxes,
    messages,
    pools,
    ready_queue,
    requeue,
    rollouts,
    runs,
    schedules,
    session_messages,
    sessions,
    steps,
    submit,
    terminal,
    webhooks,
)
from oah.api.routes import health as system
from oah.api.routes import mailbox_subscriptions as mail_readers
from oah.api.routes import pauses as governance
from oah.api.state import ApiState

ROUTERS = (
    system.router,
    sessions.router,
    submit.router,
    requeue.router,
    runs.router,
    steps.router,
    events.router,
    terminal.router,
    fleet.router,
    pools.router,
    ready_queue.router,
    governance.router,
    rollouts.router,
    tenancy.router,
    jobs.router,
    schedules.router,
    webhooks.router,
    dead_letters.router,
    mailboxes.router,
    mail_readers.router,
    messages.router,
    session_messages.router,
)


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

    app = FastAPI(
        title="OAH",
        summary="A session-queue worker pool for agent runs",
        version=context.version,
        lifespan=lifespan,
        docs_url=None,
        redoc_url=None,
    )
    app.state.oah = state
    problems.install(app)
    for router in ROUTERS:
        app.include_router(router)
    # Middleware runs in reverse order of registration: metrics, authentication, then the body limit.
    app.add_middleware(BodyLimit, limit=context.body_bytes)
    app.add_middleware(AuthMiddleware, mode=context.auth, keyring=state.keyring)
    app.add_middleware(MetricsMiddleware, telemetry=context.telemetry, clock=context.clock)
    return app

"""List every router of the API."""

from __future__ import annotations

from fastapi import FastAPI

from oah.api.console.site import install_console
from oah.api.openapi.browser import install_docs
from oah.api.routes import (
    access,
    activity,
    agent_offers,
    bus,
    changes,
    dead_letters,
    delegation,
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
    problems,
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
    problems.router,
    pools.router,
    ready_queue.router,
    pauses.router,
    rollouts.router,
    access.router,
    logins.router,
    secrets.router,
    repositories.router,
    watches.router,
    changes.router,
    jobs.router,
    schedules.router,
    bus.router,
    webhooks.router,
    dead_letters.router,
    mailboxes.router,
    mailbox_subscriptions.router,
    messages.router,
    session_messages.router,
    delegation.router,
)
BUSIEST = (submit.router, requeue.router, runs.router)


def install_routes(app: FastAPI, version: str) -> None:
    """Install all routes, the documentation and the console."""
    # Routes are tried in order, and `include_router` would match each request twice.
    routers = sorted(ROUTERS, key=lambda router: router not in BUSIEST)
    app.router.routes = [route for router in routers for route in router.routes]
    install_docs(app, ROUTERS, version)
    app.include_router(watches.webhook_router)
    install_console(app)

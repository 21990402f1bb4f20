"""List every router of the API."""

from __future__ import annotations

from fastapi import FastAPI

from oah.api.console.site import install_console
from oah.api.openapi.browser import install_docs
from oah.api.routes.admin import access, erasures, logins, secrets, usage
from oah.api.routes.failures import dead_letters, jobs, problems, requeue
from oah.api.routes.forges import repositories
from oah.api.routes.messaging import mailbox_subscriptions, mailboxes, messages, session_messages, webhooks
from oah.api.routes.operations import activity, fleet, health, pauses, pools, ready_queue, rollouts
from oah.api.routes.work import agent_offers, delegation, diffs, events, files, runs, sessions, steps, submit, terminal
from oah.features.bus import routes as bus
from oah.features.changes import routes as changes
from oah.features.schedules import routes as schedules
from oah.features.watches import routes as watches

ROUTERS = (
    health.router,
    sessions.router,
    erasures.router,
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

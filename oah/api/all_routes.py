"""List the routers of the base, and install the API's routes."""

from collections.abc import Sequence

from fastapi import APIRouter, FastAPI

from oah.api.console.site import install_console
from oah.api.openapi.browser import install_docs
from oah.api.routes.admin import access, erasures, logins, secrets, usage
from oah.api.routes.failures import dead_letters, jobs, problems, requeue
from oah.api.routes.forges import repositories
from oah.api.routes.messaging import mailbox_subscriptions, mailboxes, messages, session_messages, webhooks
from oah.api.routes.operations import activity, fleet, health, pauses, pools, ready_queue, rollouts
from oah.api.routes.work import agent_offers, delegation, diffs, events, files, runs, sessions, steps, submit, terminal

BASE_ROUTERS = (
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
    jobs.router,
    webhooks.router,
    dead_letters.router,
    mailboxes.router,
    mailbox_subscriptions.router,
    messages.router,
    session_messages.router,
    delegation.router,
)
BUSIEST = (submit.router, requeue.router, runs.router)


def install_routes(app: FastAPI, routers: Sequence[APIRouter], version: str) -> None:
    """Install all routes, the documentation and the console."""
    # Routes are tried in order, and `include_router` would match each request twice.
    ordered = sorted(routers, key=lambda router: router not in BUSIEST)
    app.router.routes = [*router.routes for router in ordered]
    install_docs(app, routers, version)
    install_console(app)

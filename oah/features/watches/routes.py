"""Routes for watched repositories, and the webhook that their forges call."""

from fastapi import APIRouter, Request
from starlette.concurrency import run_in_threadpool
from starlette.responses import Response

from oah.api.auth import Caller, Principal, needs_scope
from oah.api.dependencies.holds import HeldForgeCall
from oah.api.openapi.responses import returns, returns_page
from oah.api.routes.forges.repositories import Name
from oah.api.schemas.options import hide_template_values
from oah.api.schemas.requests import Filter
from oah.api.schemas.responses import format_timestamp, json_response, page_response, receipt_document
from oah.api.state import ApiState, ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.core.policy.access import admission
from oah.core.specs.watch import ReviewTrialSpec, WatchSpec
from oah.features.watches.model import Watch
from oah.features.watches.sql.definitions import WatchRepository
from oah.services.access import workspaces
lazy from oah.features.watches.services.access import ForgeAccess
lazy from oah.features.watches.services.definitions import WatchService
lazy from oah.features.watches.services.preparation import SessionPreparer
lazy from oah.features.watches.services.review_trial import ReviewTrials

WEBHOOK_PATH = "/forge-webhooks/{watch_id}"

router = APIRouter(prefix="/v1", tags=["workspaces and keys"])
webhook_router = APIRouter(include_in_schema=False)
"""The router for webhooks from forges.

It is outside `/v1`, because a forge proves itself with a signature and not with an API key.
"""


@router.put("/repositories/{name}/watch", **returns(documents.Watch), **needs_scope(Scope.MANAGE))
def watch_repository(
    name: Name, body: WatchSpec, state: ApiStateDep, caller: Caller, _: HeldForgeCall, workspace: Filter = None
) -> Response:
    """Verify a repository's token and start watching it, or replace the options of its watch."""
    service = _build_service(state)
    workspace_id = workspaces.resolve(service.store.access, workspace, caller.workspace_id)
    watch, has_label = service.start(
        workspace_id, admission.validate_name(name, field_name="repository"), body, by=caller.actor
    )
    return json_response({**_document(caller, watch, service.list_warnings(watch)), "has_label": has_label})


@router.delete("/repositories/{name}/watch", **returns(documents.Watch), **needs_scope(Scope.MANAGE))
def unwatch_repository(name: Name, state: ApiStateDep, caller: Caller, workspace: Filter = None) -> Response:
    """Stop watching a repository. Its sessions stay open."""
    store = state.context.store
    workspace_id = workspaces.resolve(store.access, workspace, caller.workspace_id)
    admission.validate_name(name, field_name="repository")
    deleted = store.open(WatchRepository).delete_watch(workspace_id, name, by=caller.actor)
    return json_response(_document(caller, deleted, []))


@router.post("/repositories/{name}/review-trials", **returns(documents.RunReceipt, 202), **needs_scope(Scope.RUN))
def try_review(
    name: Name, body: ReviewTrialSpec, state: ApiStateDep, caller: Caller, _: HeldForgeCall, workspace: Filter = None
) -> Response:
    """Queue a review of a watched repository's pull request that is not posted. The run's output is the review."""
    context = state.context
    workspace_id = workspaces.resolve(context.store.access, workspace, caller.workspace_id)
    preparer = SessionPreparer(store=context.store, clock=context.clock, ids=context.ids, rules=context.rules)
    trials = ReviewTrials(access=build_forge_access(state), preparer=preparer, submit_run=state.submitter.submit)
    accepted = trials.start(workspace_id, admission.validate_name(name, field_name="repository"), body, by=caller.actor)
    return json_response(receipt_document(accepted), 202)


@router.get("/watches", **returns_page(documents.Watch), **needs_scope(Scope.READ))
def list_watches(state: ApiStateDep, caller: Caller, workspace: Filter = None) -> Response:
    """List a workspace's watched repositories, with their polling errors and warnings."""
    service = _build_service(state)
    workspace_id = workspaces.resolve(service.store.access, workspace, caller.workspace_id)
    found = service.store.open(WatchRepository).list_watches(workspace_id)
    return page_response(_document(caller, each, service.list_warnings(each)) for each in found)


@webhook_router.post(WEBHOOK_PATH)
async def receive_webhook(watch_id: str, request: Request, state: ApiStateDep) -> Response:
    """Have the repository and the item that a forge's delivery names read sooner."""
    admission.validate_name(watch_id, field_name="watch")
    service = _build_service(state)
    await run_in_threadpool(service.receive_webhook, watch_id, request.headers, await request.body())
    return Response(status_code=204)


def build_forge_access(state: ApiState) -> ForgeAccess:
    """Build the access to forges, which is limited to the URLs that workers may use."""
    context = state.context
    watches = context.store.open(WatchRepository)
    return ForgeAccess(watches=watches, secrets=context.secrets, projects=context.projects, allowed=context.forge_urls)


def _build_service(state: ApiState) -> WatchService:
    context = state.context
    return WatchService(
        store=context.store,
        access=build_forge_access(state),
        clock=context.clock,
        ids=context.ids,
        rules=context.rules,
        agents=state.known_agents,
    )


def _document(caller: Principal, watch: Watch, warnings: list[str]) -> documents.Watch:
    return {
        "repository": watch.name,
        "workspace_id": watch.workspace_id,
        "session": dict(watch.session) if caller.has_scope(Scope.MANAGE) else hide_template_values(watch.session),
        "run": dict(watch.run),
        "approvals": watch.approvals,
        "mentions": watch.mentions_since is not None,
        "reviews": watch.reviews.event if watch.reviews else "requested",
        "has_label": None,
        "users": list(watch.users),
        "webhook_secret": watch.webhook_secret,
        "webhook_path": WEBHOOK_PATH.format(watch_id=watch.id) if watch.webhook_secret else None,
        "since": format_timestamp(watch.since),
        "polled_at": format_timestamp(watch.polled_at),
        "error": watch.error,
        "warnings": warnings,
    }

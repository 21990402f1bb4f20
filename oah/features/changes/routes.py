"""Routes for named changes, which apply one prompt or script to many stored repositories."""

from functools import cache, partial
from typing import Annotated

from fastapi import APIRouter, Path
from pydantic import AfterValidator, Field
from starlette.responses import Response

from oah.api.auth import Caller, Principal, needs_scope
from oah.api.dependencies.holds import HeldForgeCall
from oah.api.openapi.responses import returns, returns_page
from oah.api.schemas.requests import Filter, IdempotencyKey
from oah.api.schemas.responses import json_response, page_response
from oah.api.schemas.tasks import change_document, change_summary_document, result_document
from oah.api.state import ApiState, ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.core.model.changes.change import StartRequest
from oah.core.policy.access.admission import validate_idempotency_key, validate_name
from oah.core.specs.base import Body
from oah.core.specs.change import ChangeRun, ChangeSession, Patterns
from oah.core.specs.repository import PublishFields
from oah.features.changes.services.actions import ChangeActions
from oah.features.changes.services.batches import Batches
from oah.features.changes.services.forges import MemberForges
from oah.features.changes.services.start import ChangeStarter
from oah.features.changes.services.submitter import ChangeSubmitter
from oah.features.watches.routes import build_forge_access
from oah.services.access import workspaces
from oah.services.changes.table import get_change, read_members

router = APIRouter(prefix="/v1/changes", tags=["changes"])

Name = Annotated[
    str, Path(description="Name of the change."), AfterValidator(partial(validate_name, field_name="change"))
]


class ChangeActionBody(Body):
    """An action on a change's repositories."""

    repositories: Patterns | None = Field(
        default=None, description="Names or patterns, such as `svc-*`. Default: all that the change has."
    )
    dry_run: bool = Field(default=False, description="Only report what would happen.")
    workspace: str | None = Field(default=None, description="Workspace name or ID. Defaults to the key's workspace.")


class StartChangeBody(ChangeActionBody):
    """A prompt or script for stored repositories. Omitted options are those of the change's last start."""

    session: ChangeSession | None = Field(default=None, description="Fields of each new session.")
    run: ChangeRun = Field(description="Fields of each run. Without `publish`, nothing is pushed.")
    again: bool = Field(
        default=False, description="Also act where this prompt has run, or where the pull request has ended."
    )


class PublishChangeBody(ChangeActionBody, PublishFields):
    """A request to publish a change's finished work."""

    pull_request: bool = Field(default=True, description="Open or update pull requests. If false, only push.")


class CloseChangeBody(ChangeActionBody):
    """A request to close a change's sessions and pull requests."""

    discard: bool = Field(default=False, description="Also close the sessions that have unpublished work.")


@router.get("", **returns_page(documents.ChangeSummary), **needs_scope(Scope.READ))
def list_changes(state: ApiStateDep, caller: Caller, workspace: Filter = None) -> Response:
    """List changes, newest first."""
    store = state.context.store
    where = (
        caller.workspace_id if workspace is None else workspaces.resolve(store.access, workspace, caller.workspace_id)
    )
    return page_response(change_summary_document(*each) for each in store.changes.list_changes(where))


@router.get("/{name}", **returns(documents.Change), **needs_scope(Scope.READ))
def show_change(name: Name, state: ApiStateDep, caller: Caller, workspace: Filter = None) -> Response:
    """Get a change's table, with one row for each repository. No forge is contacted."""
    store = state.context.store
    change = get_change(store.changes, workspaces.resolve(store.access, workspace, caller.workspace_id), name)
    tasks = read_members(store.tasks, store.changes.list_members(change.workspace_id, name))
    return json_response(change_document(change, tasks))


@router.post("/{name}/start", **returns(documents.ChangeResult), **needs_scope(Scope.RUN))
def start_change(
    name: Name, body: StartChangeBody, state: ApiStateDep, caller: Caller, _: HeldForgeCall, key: IdempotencyKey = None
) -> Response:
    """Give a prompt to each selected repository that lacks it. The request is safe to repeat.

    A new prompt amends the open sessions. Merged and rejected repositories are skipped. With `again`, a repetition is
    safe only with the same `Idempotency-Key`.
    """
    context = state.context
    request = StartRequest(
        workspace_id=workspaces.resolve(context.store.access, body.workspace, caller.workspace_id),
        name=name,
        session={} if body.session is None else body.session.dump_given(),
        run=body.run.dump_given(),
        by=caller.actor,
        round=(validate_idempotency_key(key) or context.ids.nonce()) if body.again else None,
    )
    starter = ChangeStarter(
        store=context.store,
        submitter=build_submitter(state),
        batches=_build_batches(state),
        forges=_build_forges(state),
    )
    reports = starter.start(request, body.repositories, dry_run=body.dry_run)
    return json_response(result_document(name, reports, dry_run=body.dry_run))


@router.post("/{name}/publish", **returns(documents.ChangeResult), **needs_scope(Scope.RUN))
def publish_change(
    name: Name, body: PublishChangeBody, state: ApiStateDep, caller: Caller, _: HeldForgeCall
) -> Response:
    """Queue a run that publishes each finished and unpublished diff. One that is empty closes its pull request."""
    publish = body.model_dump(include=set(PublishFields.model_fields), exclude_none=True)
    reports = _build_actions(name, body, state, caller).publish(publish)
    return json_response(result_document(name, reports, dry_run=body.dry_run))


@router.post("/{name}/requeue", **returns(documents.ChangeResult), **needs_scope(Scope.RUN))
def requeue_change(name: Name, body: ChangeActionBody, state: ApiStateDep, caller: Caller) -> Response:
    """Continue the failed and the stopped work, and allow automatic repairs again."""
    reports = _build_actions(name, body, state, caller).requeue()
    return json_response(result_document(name, reports, dry_run=body.dry_run))


@router.post("/{name}/stop", **returns(documents.ChangeResult), **needs_scope(Scope.RUN))
def stop_change(name: Name, body: ChangeActionBody, state: ApiStateDep, caller: Caller) -> Response:
    """Cancel the unfinished runs and end automatic repairs. Sessions and pull requests stay open."""
    actions = _build_actions(name, body, state, caller)
    reports = actions.stop()
    return json_response(result_document(name, reports, dry_run=body.dry_run, warnings=_warn_of_schedules(actions)))


@router.post("/{name}/close", **returns(documents.ChangeResult), **needs_scope(Scope.RUN))
def close_change(name: Name, body: CloseChangeBody, state: ApiStateDep, caller: Caller, _: HeldForgeCall) -> Response:
    """Close the sessions and the open pull requests. Without `discard`, unpublished work is refused."""
    actions = _build_actions(name, body, state, caller)
    reports = actions.close(discard=body.discard)
    return json_response(result_document(name, reports, dry_run=body.dry_run, warnings=_warn_of_schedules(actions)))


@router.post("/{name}/refresh", **returns(documents.ChangeResult), **needs_scope(Scope.RUN))
def refresh_change(
    name: Name, body: ChangeActionBody, state: ApiStateDep, caller: Caller, _: HeldForgeCall
) -> Response:
    """Ask the forge whether the pull requests of unwatched repositories are still open."""
    reports = _build_actions(name, body, state, caller).refresh()
    return json_response(result_document(name, reports, dry_run=body.dry_run))


def build_submitter(state: ApiState) -> ChangeSubmitter:
    """Build the service that stores a change's sessions and runs. It reads the known agents once."""
    context = state.context
    return ChangeSubmitter(
        store=context.store,
        broker=context.broker,
        clock=context.clock,
        ids=context.ids,
        telemetry=context.telemetry,
        epoch=state.epoch,
        rules=context.rules,
        limits=context.limits,
        agents=cache(state.known_agents),
    )


def _build_batches(state: ApiState) -> Batches:
    return Batches(clock=state.context.clock, telemetry=state.context.telemetry)


def _build_forges(state: ApiState) -> MemberForges:
    context = state.context
    return MemberForges(
        access=build_forge_access(state),
        forge=context.pull_requests,
        changes=context.store.changes,
        tasks=context.store.tasks,
    )


def _build_actions(name: str, body: ChangeActionBody, state: ApiState, caller: Principal) -> ChangeActions:
    store = state.context.store
    return ChangeActions(
        store=store,
        submitter=build_submitter(state),
        batches=_build_batches(state),
        forges=_build_forges(state),
        workspace_id=workspaces.resolve(store.access, body.workspace, caller.workspace_id),
        name=name,
        patterns=body.repositories,
        dry_run=body.dry_run,
        by=caller.actor,
    )


def _warn_of_schedules(actions: ChangeActions) -> list[str]:
    return [
        f"the schedule '{each}' starts this change again at its next firing; `oah schedule pause {each}` prevents that"
        for each in actions.store.changes.list_active_schedules(actions.workspace_id, actions.name)
    ]

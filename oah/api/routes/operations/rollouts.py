"""Routes for rolling restarts."""

from datetime import timedelta
from typing import Annotated

from fastapi import APIRouter
from pydantic import AfterValidator, Field
from starlette.responses import Response

from oah.api.auth import Caller, needs_scope
from oah.api.openapi.responses import returns, returns_page
from oah.api.schemas.requests import Cursor, Filter, Limit, PathId
from oah.api.schemas.responses import format_timestamp, json_response, page_response, to_seconds
from oah.api.state import ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.core.model.fleet.drain import AtDeadline, DrainOptions
from oah.core.model.fleet.rollout import Member, Rollout, RolloutRules, Stage
from oah.core.policy.access import admission
from oah.core.specs.base import Body, Number
from oah.services.fleet import rollouts as service

router = APIRouter(prefix="/v1", tags=["fleet"])

_FINAL_STAGES = (Stage.DONE, Stage.SKIPPED)


def _validate_reason(text: str | None) -> str | None:
    return None if text is None else admission.validate_text(text, field_name="reason", limit=1000)


class RolloutBody(Body):
    """Options for a rollout. `deadline_seconds` and `then` apply to each worker's drain."""

    pool: str = Field(max_length=64, description="Name of the worker pool.")
    batch: int = Field(default=1, ge=1, le=1000, description="Number of workers to restart at once.")
    deadline_seconds: Number | None = Field(
        default=None, ge=0, le=604_800, description="Time allowed for runs to finish."
    )
    then: AtDeadline | None = Field(default=None, description="Action for unfinished runs at the deadline.")
    settle_seconds: Number = Field(default=5, ge=0, le=3600, description="How long a successor must stay healthy.")
    health_seconds: Number = Field(default=120, gt=0, le=86_400, description="Maximum wait for a healthy successor.")
    version: str | None = Field(
        default=None, pattern=r"^[A-Za-z0-9][A-Za-z0-9.+_-]{0,63}$", description="Version that successors must run."
    )
    reason: Annotated[str | None, AfterValidator(_validate_reason)] = Field(
        default=None, description="Reason to record."
    )

    @property
    def rules(self) -> RolloutRules:
        """The request as rollout rules."""
        deadline = self.deadline_seconds
        return RolloutRules(
            batch=self.batch,
            drain=DrainOptions(None if deadline is None else timedelta(seconds=deadline), self.then),
            settle=timedelta(seconds=self.settle_seconds),
            health=timedelta(seconds=self.health_seconds),
            version=self.version,
        )


@router.get("/rollouts", **returns_page(documents.Rollout), **needs_scope(Scope.OPERATE))
def list_rollouts(
    state: ApiStateDep, caller: Caller, pool: Filter = None, cursor: Cursor = None, limit: Limit = 100
) -> Response:
    """List rollouts, newest first."""
    found = state.context.store.rollouts.list_rollouts(pool=pool, cursor=cursor, limit=limit)
    return page_response((rollout_document(each, named=caller.admin) for each in found.items), found.next_cursor)


@router.post("/rollouts", **returns(documents.Rollout, 201), **needs_scope(Scope.ADMIN))
def start_rollout(body: RolloutBody, state: ApiStateDep, caller: Caller) -> Response:
    """Start a rolling restart of a pool.

    Workers drain one batch at a time, and their process supervisor must restart them. Each successor must have the same
    name and host, serve the same profiles, and run `version` if one is given. It must stay healthy for
    `settle_seconds`, within `health_seconds`. A failure ends the rollout and leaves the remaining workers untouched.
    """
    context = state.context
    found = service.restart(
        context.store.rollouts, context.broker, context.ids, body.pool, body.rules, by=caller.actor, reason=body.reason
    )
    return json_response(rollout_document(found, named=caller.admin), 201)


@router.get("/rollouts/{rollout_id}", **returns(documents.Rollout), **needs_scope(Scope.OPERATE))
def get_rollout(rollout_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Get a rollout with the stage of each worker."""
    return json_response(rollout_document(state.context.store.rollouts.get_rollout(rollout_id), named=caller.admin))


@router.post("/rollouts/{rollout_id}/abort", **returns(documents.Rollout), **needs_scope(Scope.ADMIN))
def abort_rollout(rollout_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Abort a rollout. Draining workers return to service and no more workers are restarted."""
    context = state.context
    ended = service.abort(context.store, context.broker, rollout_id, by=caller.actor)
    return json_response(rollout_document(ended, named=caller.admin))


def rollout_document(found: Rollout, *, named: bool) -> documents.Rollout:
    """Serialize a rollout, including its creator and reason only for callers allowed to see them."""
    rules = found.rules
    return {
        "id": found.id,
        "pool": found.pool,
        "state": found.state.value,
        "batch": rules.batch,
        "deadline_seconds": to_seconds(rules.drain.deadline),
        "then": rules.drain.then,
        "settle_seconds": rules.settle.total_seconds(),
        "health_seconds": rules.health.total_seconds(),
        "version": rules.version,
        "workers": len(found.members),
        "done": found.count(_FINAL_STAGES),
        "members": [_member_document(each) for each in found.members],
        "reason": found.reason if named else None,
        "error": found.error,
        "created_by": found.created_by if named else None,
        "created_at": format_timestamp(found.created_at),
        "updated_at": format_timestamp(found.updated_at),
        "ended_at": format_timestamp(found.ended_at),
    }


def _member_document(member: Member) -> documents.RolloutMember:
    return {
        "worker_id": member.worker_id,
        "name": member.name,
        "host": member.host,
        "stage": member.stage,
        "since": format_timestamp(member.since),
        "version": member.version,
        "successor": member.successor,
        "successor_version": member.successor_version,
        "reason": member.reason,
    }

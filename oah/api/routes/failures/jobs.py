"""Routes for maintenance jobs and the audit log."""

from typing import Annotated

from fastapi import APIRouter, Query
from pydantic import AfterValidator
from starlette.responses import Response

from oah.api.auth import Caller, needs_scope
from oah.api.openapi.responses import returns, returns_page
from oah.api.schemas.requests import Cursor, Filter, Limit, PathId
from oah.api.schemas.responses import format_timestamp, json_response, page_response, parse_offset
from oah.api.state import ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.core.policy.access import admission
from oah.core.specs.base import Instant
from oah.ports.store.access.audit import AuditFilter, AuditRow
from oah.ports.store.maintenance.jobs import Job, JobItem, JobState
from oah.services.access import workspaces

router = APIRouter(prefix="/v1", tags=["operations"])

MAX_INLINE_IDS = 100


@router.get("/jobs", **returns_page(documents.Job), **needs_scope(Scope.OPERATE))
def list_jobs(
    api_state: ApiStateDep,
    caller: Caller,
    state: JobState | None = None,
    kind: Filter = None,
    cursor: Cursor = None,
    limit: Limit = 100,
) -> Response:
    """List maintenance jobs in the workspaces that the caller can access, newest first."""
    found = api_state.context.store.jobs.list_jobs(
        caller.workspace_id, state=state, kind=kind, cursor=cursor, limit=limit
    )
    return page_response(map(job_document, found.items), found.next_cursor)


@router.get("/jobs/{job_id}", **returns(documents.JobDetail), **needs_scope(Scope.OPERATE))
def get_job(job_id: PathId, api_state: ApiStateDep, caller: Caller) -> Response:
    """Get a job with its progress and outcome counts."""
    found = api_state.context.store.jobs.get_job(job_id, caller.workspace_id)
    return json_response(
        {**job_document(found), "outcomes": dict(api_state.context.store.requeues.count_job_outcomes(found.id))}
    )


@router.get("/jobs/{job_id}/items", **returns_page(documents.JobItem), **needs_scope(Scope.OPERATE))
def list_job_items(
    job_id: PathId, api_state: ApiStateDep, caller: Caller, cursor: Cursor = None, limit: Limit = 100
) -> Response:
    """List the outcome of each item of a job, in processing order."""
    found = api_state.context.store.jobs.get_job(job_id, caller.workspace_id)
    rows = api_state.context.store.jobs.list_job_items(found.id, after=parse_offset(cursor), limit=limit + 1)
    next_cursor = str(rows[limit - 1].number) if len(rows) > limit else None
    return page_response(map(item_document, rows[:limit]), next_cursor)


@router.post("/jobs/{job_id}/cancel", **returns(documents.Job, 202), **needs_scope(Scope.OPERATE))
def cancel_job(job_id: PathId, api_state: ApiStateDep, caller: Caller) -> Response:
    """Cancel a job.

    A queued job ends immediately and a running job ends after its current chunk. Completed work is not undone.
    """
    return json_response(
        job_document(api_state.context.store.jobs.cancel_job(job_id, caller.workspace_id, by=caller.actor)), 202
    )


def job_document(job: Job) -> documents.Job:
    """Serialize a job. `failed` is the number of items that could not be processed."""
    return {
        "id": job.id,
        "kind": job.kind,
        "state": job.state.value,
        "workspace_id": job.workspace_id,
        "arguments": {name: _summarize_long_list(value) for name, value in job.arguments.items()},
        "total": job.total,
        "done": job.done,
        "failed": job.failed,
        "attempt": job.attempt,
        "result": None if job.result is None else dict(job.result),
        "error": job.error,
        "created_by": job.created_by,
        "created_at": format_timestamp(job.created_at),
        "started_at": format_timestamp(job.started_at),
        "seen_at": format_timestamp(job.seen_at),
        "ended_at": format_timestamp(job.ended_at),
        "cancel_requested_at": format_timestamp(job.cancel_requested_at),
    }


def _summarize_long_list(value: object) -> object:
    """Replace a long list of IDs with its length. The IDs are available as job items."""
    return {"count": len(value)} if isinstance(value, list) and len(value) > MAX_INLINE_IDS else value


def item_document(item: JobItem) -> documents.JobItem:
    """Serialize the outcome of one job item."""
    return {"number": item.number, "subject": item.subject, "outcome": item.outcome, "detail": item.detail}


def _validate_filter_text(text: str | None) -> str | None:
    return None if text is None else admission.validate_text(text, field_name="a filter", limit=200)


Text = Annotated[
    str | None, Query(description="Only include records with this value."), AfterValidator(_validate_filter_text)
]


@router.get("/audit", **returns_page(documents.AuditRecord), **needs_scope(Scope.OPERATE))
def list_audit_records(
    api_state: ApiStateDep,
    caller: Caller,
    workspace: Filter = None,
    actor: Text = None,
    action: Text = None,
    subject: Text = None,
    since: Instant | None = None,
    cursor: Cursor = None,
    limit: Limit = 100,
) -> Response:
    """List audit records, newest first. A prefix such as `action=run.` matches every action on runs."""
    store = api_state.context.store
    workspace_id = caller.workspace_id
    if workspace is not None:
        workspace_id = workspaces.resolve(store.access, workspace, caller.workspace_id)
    found = store.audit_log.list_audit_entries(
        AuditFilter(
            workspace_id=workspace_id,
            actor=actor and api_state.expand_actor(caller, actor),
            action=action,
            subject=subject,
            since=since,
            cursor=cursor,
            limit=limit,
        )
    )
    return page_response(map(audit_document, found.items), found.next_cursor)


def audit_document(row: AuditRow) -> documents.AuditRecord:
    """Serialize an audit record."""
    return {
        "id": row.id,
        "at": format_timestamp(row.at),
        "actor": row.actor,
        "action": row.action,
        "subject": row.subject,
        "workspace_id": row.workspace_id,
        "data": dict(row.data),
    }

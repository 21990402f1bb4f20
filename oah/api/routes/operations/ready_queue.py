"""Routes for finding and repairing inconsistencies between SQL and the broker."""

from collections.abc import Sequence
from typing import Annotated

from fastapi import APIRouter
from pydantic import Field
from starlette.responses import Response

from oah.api.auth import Caller, needs_scope
from oah.api.openapi.responses import returns
from oah.api.schemas.requests import Cursor, Limit, PathId
from oah.api.schemas.responses import json_response, to_seconds
from oah.api.state import ApiState, ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.core.model.ids import SessionId
from oah.core.specs.base import Body
from oah.services.recovery.queue_repair import QueueRepair, ScanPage, get_session_ownership

router = APIRouter(prefix="/v1/queue", tags=["fleet"])


class QueueRepairBody(Body):
    """One page of a repair scan. `reconcile` sends every session on it to the broker again, even if consistent."""

    cursor: str | None = Field(default=None, description="The `next_cursor` of the previous page.")
    limit: Annotated[int, Field(ge=1, le=500)] = Field(default=500, description="Maximum number of entries.")
    reconcile: bool = Field(default=False, description="Also resend consistent sessions to the broker.")


def _build_repair_service(state: ApiState) -> QueueRepair:
    context = state.context
    return QueueRepair(context.store, context.broker, lease=context.lease, pause=state.stopping.wait)


def _scan_document(scan: ScanPage, repaired: Sequence[SessionId] = (), reconciled: int = 0) -> documents.QueueScan:
    return {
        "part": scan.part.value,
        "looked": scan.looked,
        "faults": {str(fault): list(names) for fault, names in scan.faults.items()},
        "repaired": list(repaired),
        "reconciled": reconciled,
        "next_cursor": scan.next_cursor,
    }


@router.get("/faults", **returns(documents.QueueScan), **needs_scope(Scope.ADMIN))
def scan_queue(state: ApiStateDep, caller: Caller, cursor: Cursor = None, limit: Limit = 500) -> Response:
    """Scan one page of queued sessions, owners and ready-set entries across all workspaces.

    A fault is reported only if two checks, two seconds apart, both find it.
    """
    return json_response(_scan_document(_build_repair_service(state).check_page(cursor, limit=limit)))


@router.post("/repair", **returns(documents.QueueScan), **needs_scope(Scope.ADMIN))
def repair_queue(state: ApiStateDep, caller: Caller, body: QueueRepairBody) -> Response:
    """Scan one page and repair its faults.

    Missing sessions are restored in the broker and stale entries are removed. Ownership faults are left to the leader.
    """
    queue = _build_repair_service(state)
    page = queue.repair_page(body.cursor, by=caller.actor, reconcile=body.reconcile, limit=body.limit)
    if page.repaired or page.reconciled:
        state.context.telemetry.count("oah_queue_repairs_total", len(page.repaired), by="operator")
    return json_response(_scan_document(page.scan, page.repaired, page.reconciled))


@router.get("/sessions/{session_id}", **returns(documents.SessionDispatch), **needs_scope(Scope.OPERATE))
def get_session_dispatch(session_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """Get a session's owner in SQL and its placement in the broker."""
    context = state.context
    found = context.store.sessions.get_session(SessionId(session_id), caller.workspace_id)
    owner, view = get_session_ownership(context.store.owners, context.store.recovery, context.broker, found.id)
    return json_response(
        {
            "session_id": found.id,
            "owner": owner
            and {
                "worker_id": owner.worker_id,
                "parked": owner.parked,
                "mark_age_seconds": to_seconds(owner.age),
                "run_id": owner.run_id,
            },
            "broker": view
            and {
                "place": view.place,
                "class": view.ready_class,
                "worker_id": view.worker_id,
                "lease_seconds": to_seconds(view.life),
            },
        }
    )

"""Unauthenticated health and metrics routes. They expose no session data."""

import asyncio
from typing import Annotated, Literal

from fastapi import APIRouter, Query
from starlette.responses import Response

from oah.api.openapi.responses import returns, returns_media
from oah.api.schemas.responses import json_response
from oah.api.state import ApiState, ApiStateDep
from oah.core import documents
from oah.errors import OahError

router = APIRouter(tags=["system"])


@router.get("/healthz", **returns(documents.Health, other_statuses={503: "The process is stuck."}))
async def check_health(api_state: ApiStateDep) -> Response:
    """Check liveness. Returns 503 if an embedded worker is stuck."""
    stuck = list(api_state.context.stuck())
    if stuck:
        return json_response({"status": "stuck", "reasons": stuck, "version": api_state.context.version}, 503)
    return json_response({"status": "ok", "version": api_state.context.version})


@router.get("/readyz", **returns(documents.Readiness, other_statuses={503: "The process is not ready."}))
async def check_readiness(
    api_state: ApiStateDep,
    exclude: Annotated[
        Literal["redis"] | None, Query(description="Skip this check. Submits are accepted without Redis.")
    ] = None,
) -> Response:
    """Check readiness. Returns 503 if a dependency or background thread has failed, or during shutdown."""
    return await asyncio.to_thread(_check_readiness, api_state, exclude)  # All request threads may be busy.


def _check_readiness(api_state: ApiState, exclude: str | None) -> Response:
    checks: dict[str, str] = {}
    for name, check in api_state.context.ready.items():
        if name == exclude:
            continue
        try:
            check()
        except OahError as error:
            checks[name] = error.message
        else:
            checks[name] = "ok"
    for component in api_state.components:
        if component.failure is not None:
            checks[component.name] = "has failed"
    ready = not api_state.stopping.is_set() and all(state == "ok" for state in checks.values())
    document = {
        "status": "ready" if ready else "not_ready",
        "code": "ready" if ready else "unavailable",
        "detail": "ready" if ready else _describe_not_ready(checks, stopping=api_state.stopping.is_set()),
        "draining": api_state.stopping.is_set(),
        "checks": checks,
    }
    return json_response(document, 200) if ready else json_response(document, 503, {"retry-after": "1"})


def _describe_not_ready(checks: dict[str, str], *, stopping: bool) -> str:
    if stopping:
        return "draining"
    return "; ".join(f"{name}: {state}" for name, state in checks.items() if state != "ok")


@router.get("/metrics", **returns_media("text/plain"))
async def get_metrics(api_state: ApiStateDep) -> Response:
    """Get this process's metrics in Prometheus format."""
    # An embedded leader may first renew its gauges. All request threads may be busy.
    body, content_type = await asyncio.to_thread(api_state.context.exposition)
    return Response(body, media_type=content_type)

"""Routes for submitting runs and steering busy sessions."""

from __future__ import annotations

from functools import partial
from typing import Annotated, Any

from fastapi import APIRouter, Header
from pydantic import ValidationError
from starlette.responses import Response

from oah.api import problems
from oah.api.auth import Caller, Principal, needs_scope_or_parent
from oah.api.dependencies.run_scope import get_run_lineage
from oah.api.schemas.requests import BatchBody, BatchItem, PathId, RunBody
from oah.api.schemas.requests import session_id as parse_session_id
from oah.api.schemas.responses import Document, json_response, receipt_document
from oah.api.state import ApiState, ApiStateDep
from oah.core.model.event import Event, EventType
from oah.core.model.ids import RunId
from oah.core.model.run import OnBusy
from oah.core.model.workspace import Scope
from oah.errors import Conflict, InvalidRequest, PayloadTooLarge, RequestError
from oah.ports.store.commands import InputDelivery
from oah.ports.store.protocol import AcceptedRun, NewRun
from oah.services.runs import interrupt, steer
from oah.services.runs.submit import prepare

router = APIRouter(prefix="/v1", tags=["runs"])

IdempotencyKey = Annotated[str | None, Header(alias="Idempotency-Key")]


@router.post("/sessions/{session_id}/runs", status_code=202, **needs_scope_or_parent(Scope.RUN))
def submit(
    session_id: PathId, body: RunBody, state: ApiStateDep, caller: Caller, key: IdempotencyKey = None
) -> Response:
    """Submit a run. It is committed before the response is sent.

    With `on_busy=steer`, the text may be delivered to the session's active run instead. With a run key, the new run is
    a child of that run and must use a session that the run created.
    """
    new_run = _prepare(state, caller, body, session_id, key)
    if new_run.on_busy is OnBusy.STEER:
        with state.reserve_steer():
            return _steer(state, new_run)
    return _accepted_response(_accept(state, new_run), {})


def _steer(state: ApiState, new: NewRun) -> Response:
    accepted = _accept(state, new)
    if accepted.steer is not None:
        delivery = _deliver_steer(state, accepted, accepted.steer)
        if not accepted.replayed:
            state.context.telemetry.count("oah_steers_total", delivery=str(delivery))
        if delivery is InputDelivery.UNSUPPORTED:
            raise steer.unsupported_error(new.session_id)
        if delivery is not InputDelivery.MISSED:
            return _accepted_response(accepted, {"run_id": accepted.run.id, "delivery": delivery})
        accepted = _submit_missed_steer(state, new, accepted.steer)
    return _accepted_response(accepted, {"run_id": accepted.run.id, "delivery": "queued"})


def _accepted_response(accepted: AcceptedRun, extra: Document) -> Response:
    headers = {"location": f"/v1/runs/{accepted.run.id}"}
    if accepted.replayed:
        headers["idempotent-replayed"] = "true"
    return json_response({**receipt_document(accepted), **extra}, 202, headers)


def _accept(state: ApiState, new: NewRun) -> AcceptedRun:
    [accepted] = state.batcher.submit([new])
    if isinstance(accepted, RequestError):
        state.context.telemetry.count("oah_submits_refused_total", code=accepted.code)
        raise accepted
    if new.on_busy.stops_active_run:
        _interrupt_active_run(state, new, accepted)
    return accepted


def _interrupt_active_run(state: ApiState, new: NewRun, accepted: AcceptedRun) -> None:
    interrupt.interrupt_current_run(state.context.store, state.context.broker, state.epoch(), new, accepted)
    if accepted.stopped is not None and not accepted.replayed:
        state.context.telemetry.count("oah_runs_stopped_total", on_busy=str(new.on_busy))


def _deliver_steer(state: ApiState, accepted: AcceptedRun, request: RunId) -> InputDelivery:
    """Notify the worker and return the steering result, waiting for it unless it is already recorded."""
    context, session_id = state.context, accepted.run.session_id

    def about_it(event: Event) -> bool:
        return event.type == EventType.RUN_STEERED and event.data.get("request_id") == request

    number = steer.notify_owner(context.store.sessions, context.broker, accepted)
    with state.waiters.register(session_id, about_it) as waiter:
        state.streams.tailer.tail(session_id, number)
        try:
            delivery = steer.get_delivery(context.store.commands, request)
            if delivery is None:
                waiter.wait(steer.DELIVERY_TIMEOUT)
        finally:
            state.streams.tailer.unwatch(session_id)
    return delivery or steer.finalize_delivery(context.store.commands, request)


def _submit_missed_steer(state: ApiState, new: NewRun, request: RunId) -> AcceptedRun:
    """Submit the text as a new run, at most once, because the active run ended before delivery."""
    try:
        return _accept(state, steer.build_fallback_run(new, request))
    except Conflict:
        run = state.context.store.runs.get_run(request, new.workspace_id)  # A concurrent retry created it first.
        session = state.context.store.sessions.get_session(run.session_id, None)
        return steer.build_replayed_result(run, session)


def _prepare(state: ApiState, caller: Principal, body: RunBody, session_id: str, key: str | None) -> NewRun:
    context = state.context
    validate = partial(prepare, context.store.runs, context.clock, context.ids, rules=context.rules, by=caller.actor)
    if caller.fence is None:
        request = body.to_request(session_id, key)
        return validate(request, workspace_id=caller.workspace_id or state.get_session_workspace(request.session_id))
    run_lineage = get_run_lineage(state, caller.fence)
    child_body = body.model_copy(update={"parent_run_id": body.parent_run_id or caller.fence.run_id})
    return validate(
        run_lineage.prepare_submit(child_body.to_request(session_id, key)),
        workspace_id=run_lineage.workspace_id,
        parent=run_lineage.parent,
    )


@router.post("/runs:batch", status_code=202, **needs_scope_or_parent(Scope.RUN))
def submit_many(body: BatchBody, state: ApiStateDep, caller: Caller) -> Response:
    """Submit a batch of runs. Returns a run or an error for each item, in request order."""
    if len(body.items) > state.context.batch_runs:
        raise PayloadTooLarge(f"a batch has at most {state.context.batch_runs} runs", code="batch_too_large")
    prepared = [_prepare_batch_item(state, caller, item) for item in body.items]
    new_runs = [entry for entry in prepared if isinstance(entry, NewRun)]
    accepted = state.batcher.submit(new_runs)
    for new_run, entry in zip(new_runs, accepted, strict=True):
        if isinstance(entry, AcceptedRun) and new_run.on_busy.stops_active_run:
            _interrupt_active_run(state, new_run, entry)
    outcomes = iter(accepted)
    results = [next(outcomes) if isinstance(entry, NewRun) else entry for entry in prepared]
    return json_response({"items": [_batch_result_document(index, entry) for index, entry in enumerate(results)]}, 202)


def _prepare_batch_item(state: ApiState, caller: Principal, item: dict[str, Any]) -> NewRun | RequestError:
    try:
        parsed = BatchItem.model_validate(item)
        if parsed.on_busy is OnBusy.STEER:
            return InvalidRequest("a text is said on its own, not in a batch", code="on_busy_unsupported")
        return _prepare(state, caller, parsed, parse_session_id(parsed.session_id), parsed.idempotency_key)
    except ValidationError as error:
        fault = error.errors(include_input=False, include_url=False)[0]
        return InvalidRequest(f"{'.'.join(map(str, fault['loc']))}: {fault['msg']}")
    except RequestError as error:
        return error


def _batch_result_document(index: int, entry: AcceptedRun | RequestError) -> Document:
    if isinstance(entry, RequestError):
        return {"index": index, "error": problems.error_item(entry)}
    return {"index": index, **receipt_document(entry), "replayed": entry.replayed}

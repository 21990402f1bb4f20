"""Routes for an active run's steps, progress, waits and input.

All but `/input` are meant for the agent. They accept the run's own key or any key with the `run` scope.
"""

import threading
from enum import StrEnum
from typing import Any

from fastapi import APIRouter, Request
from pydantic import Field
from starlette.responses import Response

from oah.api.auth import Caller, Principal, needs_run_access, needs_scope
from oah.api.dependencies.holds import hold_thread
from oah.api.openapi.responses import returns
from oah.api.schemas.requests import InputBody, PathId
from oah.api.schemas.responses import json_response, step_document
from oah.api.state import ApiState, ApiStateDep
from oah.core import documents
from oah.core.model.access.workspace import Scope
from oah.core.model.ids import RunId
from oah.core.model.runs.run import Run
from oah.core.model.runs.step import StepKind
from oah.core.parsing.secret_mask import SecretMask
from oah.core.policy.access import admission
from oah.core.specs.base import Body, Number
from oah.errors import InvalidRequest
from oah.ports.store.runs.steps import RunCaller
from oah.services.runs.input import InputService
from oah.services.runs.questions import QuestionService
from oah.services.runs.steps import StepService, as_agent

router = APIRouter(prefix="/v1/runs/{run_id}", tags=["steps"])


class StepState(StrEnum):
    """The reported state of a step."""

    STARTED = "started"
    FINISHED = "finished"


class StepBody(Body):
    """A step report. `number` identifies the step to finish; without it, a finished step starts and ends now."""

    state: StepState = Field(default=StepState.STARTED, description="Whether the step starts or ends.")
    name: str | None = Field(default=None, description="Name of the step.")
    kind: StepKind = Field(default=StepKind.STEP, description="Kind of step.")
    number: int | None = Field(default=None, ge=1, le=2**31 - 1, description="Number of the step to finish.")
    timeout_seconds: Number | None = Field(default=None, description="Maximum duration of the step.")
    failed: bool = Field(default=False, description="Whether the step failed.")
    data: dict[str, Any] = Field(default_factory=dict, description="Any JSON data to store.")


class ProgressBody(Body):
    """A progress report."""

    text: str | None = Field(default=None, description="Description of the progress.")
    percent: Number | None = Field(default=None, description="Percentage completed.")


class WaitBody(Body):
    """Options for a wait. With `children`, the run lends out its slot until all child runs finish."""

    reason: str | None = Field(default=None, description="Reason to record.")
    children: bool = Field(default=False, description="Wait until all child runs finish.")
    timeout_seconds: Number | None = Field(default=None, description="Maximum duration of the wait.")


def _build_step_service(state: ApiState, caller: Principal, run_id: str) -> StepService:
    context = state.context
    workspace_id = None if caller.fence is not None else caller.workspace_id
    run_access = as_agent(RunCaller(RunId(run_id), workspace_id, caller.fence, by=caller.actor))
    return StepService(context.store, context.broker, context.rules, run_access)


def _load_mask(state: ApiState, caller: Principal, run_id: str) -> SecretMask:
    """Return the mask for text that a run reports here, which does not pass through its worker."""
    store = state.context.store
    session_id = (caller.fence or store.runs.get_run(RunId(run_id), caller.workspace_id)).session_id
    return state.context.secrets.build_mask(store.sessions.get_acting_session(session_id, None))


@router.post("/steps", **returns(documents.Step, 201), **needs_run_access())
def report_step(run_id: PathId, body: StepBody, state: ApiStateDep, caller: Caller) -> Response:
    """Record the start or end of a step, such as a tool or model call."""
    service = _build_step_service(state, caller, run_id)
    mask = _load_mask(state, caller, run_id)
    number, data = (
        body.number,
        mask.data(admission.validate_document(body.data, field_name="data", rules=state.context.rules)),
    )
    if body.state is StepState.STARTED and number is not None:
        raise InvalidRequest("omit 'number' when starting a step: the server assigns it")
    if number is None:
        if body.name is None:
            raise InvalidRequest("a step needs a name")
        started = service.begin(body.kind, mask.text(body.name), timeout=body.timeout_seconds, data=data)
        if body.state is StepState.STARTED:
            return json_response(step_document(started), 201)
        number = started.number
    return json_response(step_document(service.end(number, failed=body.failed, data=data)), 201)


@router.post("/progress", **returns(documents.ProgressReceipt, 202), **needs_run_access())
def report_progress(run_id: PathId, body: ProgressBody, state: ApiStateDep, caller: Caller) -> Response:
    """Report progress and reset the idle timeout. At most four reports per second become events."""
    text = body.text and _load_mask(state, caller, run_id).text(body.text)
    result = _build_step_service(state, caller, run_id).progress(text, body.percent)
    return json_response({**_status_document(result.run), "event": result.event_number or None}, 202)


@router.post("/wait", **returns(documents.RunState, 202), **needs_run_access())
def begin_wait(run_id: PathId, body: WaitBody, state: ApiStateDep, caller: Caller) -> Response:
    """Mark a run as waiting for a person or an external event. The run keeps its slot.

    With `children`, the run instead lends out its slot while it waits for its child runs. It returns to `running` when
    they have finished and its worker has a free slot. It does not wait if all children have already finished.
    """
    reason = body.reason and _load_mask(state, caller, run_id).text(body.reason)
    if reason is None and body.children:
        reason = "child runs"
    if reason is None:
        raise InvalidRequest("a wait needs a reason")
    result = _build_step_service(state, caller, run_id).wait(
        reason, timeout=body.timeout_seconds, children=body.children
    )
    return json_response(_status_document(result.run), 202)


@router.post("/resume", **returns(documents.RunState, 202), **needs_run_access())
def resume_run(run_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """End a run's wait for a person or an external event."""
    return json_response(_status_document(_build_step_service(state, caller, run_id).resume().run), 202)


@router.post("/input", **returns(documents.InputReceipt, 202), **needs_scope(Scope.RUN))
def send_input(run_id: PathId, body: InputBody, request: Request, state: ApiStateDep, caller: Caller) -> Response:
    """Send input to a waiting run.

    Answer a question with a choice's key or label, or with free text if the question allows it. The run resumes when a
    slot is free. If the run declared the wait itself, the input is typed into its terminal immediately. Returns 409 if
    the run is not waiting.
    """
    service = InputService(
        questions=_build_question_service(state, caller, run_id),
        steps=_build_step_service(state, caller, run_id),
        ids=state.context.ids,
        reserve_wait=lambda: hold_thread(request),
        sleep=threading.Event().wait,
    )
    sent = service.send(body.input, question=body.question, reason=body.reason)
    return json_response({**_status_document(sent.run), "delivery": sent.delivery, "question": sent.question}, 202)


def _build_question_service(state: ApiState, caller: Principal, run_id: str) -> QuestionService:
    context = state.context
    run_access = RunCaller(RunId(run_id), caller.workspace_id, by=caller.actor)
    return QuestionService(context.store.questions, context.store.runs, context.broker, context.rules, run_access)


def _status_document(run: Run) -> documents.RunState:
    return {"id": run.id, "session_id": run.session_id, "status": run.status.value, "attempt": run.attempt}

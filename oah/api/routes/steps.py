"""Inside a run: /v1/runs/{id}/steps, /progress, /wait, /resume, /input

The first four are for the agent itself: they are opened by the key of its run, and by ordinary keys that may run.
"""

from __future__ import annotations

import threading
from enum import StrEnum
from typing import Any

from fastapi import APIRouter
from pydantic import Field
from starlette.responses import Response

from oah.api.auth import Caller, Principal, needs_run_access, needs_scope
from oah.api.render import Document, json_response, step_document
from oah.api.schemas import Body, InputBody, Number, PathId
from oah.api.state import ApiState, ApiStateDep
from oah.core.model.ids import RunId
from oah.core.model.run import Run
from oah.core.model.workspace import Scope
from oah.errors import Conflict, InvalidRequest
from oah.ports.steps import RunCaller, StepKind
from oah.services import steer
from oah.services.inside import INPUT_POLL_INTERVAL, StepService, as_agent
from oah.services.questions import QuestionService

router = APIRouter(prefix="/v1/runs/{run_id}", tags=["steps"])


class StepState(StrEnum):
    """What is told of a step."""

    STARTED = "started"
    FINISHED = "finished"


class StepBody(Body):
    """POST /runs/{id}/steps. ``number`` names the step that is finished; without it the step begins and ends now."""

    state: StepState = StepState.STARTED
    name: str | None = None
    kind: StepKind = StepKind.STEP
    number: int | None = Field(default=None, ge=1, le=2**31 - 1)
    timeout_seconds: Number | None = None
    failed: bool = False
    data: dict[str, Any] = Field(default_factory=dict)


class ProgressBody(Body):
    """POST /runs/{id}/progress"""

    text: str | None = None
    percent: Number | None = None


class WaitBody(Body):
    """POST /runs/{id}/wait. ``children``: until no child of the run lives any more; its slot is free meanwhile."""

    reason: str | None = None
    children: bool = False
    timeout_seconds: Number | None = None


def _build_step_service(state: ApiState, caller: Principal, run_id: str) -> StepService:
    context = state.context
    workspace_id = None if caller.fence is not None else caller.workspace_id
    run_access = as_agent(RunCaller(RunId(run_id), workspace_id, caller.fence, by=caller.actor))
    return StepService(context.store, context.broker, context.rules, run_access)


@router.post("/steps", status_code=201, **needs_run_access())
def step(run_id: PathId, body: StepBody, state: ApiStateDep, caller: Caller) -> Response:
    """A step of the run begins (a call of a tool or a model, or anything else), or has ended."""
    service = _build_step_service(state, caller, run_id)
    number = body.number
    if body.state is StepState.STARTED and number is not None:
        raise InvalidRequest("a step that starts is given its number by the answer")
    if number is None:
        if body.name is None:
            raise InvalidRequest("a step needs a name")
        started = service.begin(body.kind, body.name, timeout=body.timeout_seconds, data=body.data)
        if body.state is StepState.STARTED:
            return json_response(step_document(started), 201)
        number = started.number
    return json_response(step_document(service.end(number, failed=body.failed, data=body.data)), 201)


@router.post("/progress", status_code=202, **needs_run_access())
def progress(run_id: PathId, body: ProgressBody, state: ApiStateDep, caller: Caller) -> Response:
    """A sign of life, for the idle time-out; at most four a second become events."""
    result = _build_step_service(state, caller, run_id).progress(body.text, body.percent)
    return json_response({**_status_document(result.run), "event": result.event_number or None}, 202)


@router.post("/wait", status_code=202, **needs_run_access())
def wait(run_id: PathId, body: WaitBody, state: ApiStateDep, caller: Caller) -> Response:
    """The run waits for a person or for something outside: its slot stays occupied. With `children` it waits for its
    child runs, its slot is free, and it is `running` again when they have ended and a slot of its worker is; where
    none lives it does not wait at all."""
    reason = body.reason if body.reason is not None or not body.children else "child runs"
    if reason is None:
        raise InvalidRequest("a wait needs a reason")
    result = _build_step_service(state, caller, run_id).wait(
        reason, timeout=body.timeout_seconds, children=body.children
    )
    return json_response(_status_document(result.run), 202)


@router.post("/resume", status_code=202, **needs_run_access())
def resume(run_id: PathId, state: ApiStateDep, caller: Caller) -> Response:
    """What the run waited for is over."""
    return json_response(_status_document(_build_step_service(state, caller, run_id).resume().run), 202)


@router.post("/input", status_code=202, **needs_scope(Scope.RUN))
def give_input(run_id: PathId, body: InputBody, state: ApiStateDep, caller: Caller) -> Response:
    """Answer a run that waits. What its program asks is answered by the key or the words of a choice, or by any text
    where it takes that, and the run goes on when a slot is free for it. What the run itself has said that it waits for
    is typed to its agent at once. 409 for one that does not wait."""
    service = _build_question_service(state, caller, run_id)
    question = service.question()
    if question is not None:
        run = service.answer(question, body.input, number=body.question)
        return json_response(
            {**_status_document(run), "delivery": "accepted", "question": body.question or question.number}, 202
        )
    if body.question is not None:
        raise Conflict(f"the run does not ask question {body.question} (any more)", code="question_over")
    request = RunId(state.context.ids.new("run"))
    poll_seconds = INPUT_POLL_INTERVAL.total_seconds()
    with state.reserve_steer():
        run, delivery = _build_step_service(state, caller, run_id).send_input(
            body.input,
            request,
            lambda: threading.Event().wait(poll_seconds),
            tries=steer.DELIVERY_TIMEOUT // INPUT_POLL_INTERVAL,
        )
    return json_response({**_status_document(run), "delivery": delivery, "question": None}, 202)


def _build_question_service(state: ApiState, caller: Principal, run_id: str) -> QuestionService:
    context = state.context
    run_access = RunCaller(RunId(run_id), caller.workspace_id, by=caller.actor)
    return QuestionService(context.store.questions, context.store.runs, context.broker, context.rules, run_access)


def _status_document(run: Run) -> Document:
    return {"id": run.id, "session_id": run.session_id, "status": run.status, "attempt": run.attempt}

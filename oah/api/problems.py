"""Render error responses as RFC 9457 problem details with a stable `code`."""

import json
import math
from collections.abc import Mapping, Sequence
from datetime import timedelta
from http import HTTPStatus
from typing import Any, cast

from fastapi import FastAPI, Request
from fastapi.exceptions import RequestValidationError
from pydantic import BaseModel, ValidationError
from starlette.exceptions import HTTPException
from starlette.responses import Response

from oah.core import documents
from oah.core.specs.bounded import MAX_ERRORS
from oah.core.specs.faults import fault_message, shorten_name, summarize_faults
from oah.errors import (
    AtCapacity,
    Conflict,
    Forbidden,
    InvalidField,
    LeaseError,
    LimitReached,
    NotFound,
    OahError,
    OverAllowance,
    PayloadTooLarge,
    RequestError,
    Unauthorized,
    Unavailable,
)

MEDIA_TYPE = "application/problem+json"

_STATUS: tuple[tuple[type[OahError], int], ...] = (
    (Unauthorized, 401),
    (Forbidden, 403),
    (NotFound, 404),
    (Conflict, 409),
    (PayloadTooLarge, 413),
    (LimitReached, 429),
    (RequestError, 400),
    (Unavailable, 503),
    (LeaseError, 503),
)
_CODE = {400: "invalid_request", 404: "not_found", 405: "method_not_allowed", 413: "payload_too_large"}


class InvalidBody(RequestValidationError):
    """A validation error from a route that parses its own body."""

    def __init__(self, model: type[BaseModel], error: ValidationError) -> None:
        super().__init__([{**fault, "loc": ("body", *fault["loc"])} for fault in error.errors(include_url=False)])
        self.model = model


def document(
    status: int, code: str, detail: str, *, hint: str | None = None, errors: Sequence[Mapping[str, Any]] = ()
) -> dict[str, Any]:
    """Build a problem document."""
    problem: dict[str, Any] = {
        "type": f"urn:oah:problem:{code}",
        "title": HTTPStatus(status).phrase,
        "status": status,
        "code": code,
        "detail": detail,
    }
    if hint:
        problem["hint"] = hint
    if errors:
        problem["errors"] = list(errors)
    return problem


def response(
    status: int,
    code: str,
    detail: str,
    *,
    hint: str | None = None,
    errors: Sequence[Mapping[str, Any]] = (),
    headers: Mapping[str, str] | None = None,
) -> Response:
    """Build a problem response. The JSON is ASCII-escaped because it may quote lone surrogates."""
    body = json.dumps(document(status, code, detail, hint=hint, errors=errors)).encode()
    return Response(body, status, dict(headers or {}), MEDIA_TYPE)


def status_of(error: OahError) -> int:
    """Return the HTTP status for an error."""
    return next((status for kind, status in _STATUS if isinstance(error, kind)), 500)


def error_response(error: OahError) -> Response:
    """Convert an error to a problem response."""
    status = status_of(error)
    return response(status, error.code, error.message, hint=error.hint, headers=_headers(error))


def error_item(error: OahError) -> documents.Problem:
    """Convert an error to a problem document for one item of a batch response."""
    problem = document(status_of(error), error.code, error.message, hint=error.hint)
    if isinstance(error, LimitReached) and error.retry_after is not None:
        problem["retry_after_seconds"] = error.retry_after.total_seconds()
    return cast("documents.Problem", problem)


def _headers(error: OahError) -> dict[str, str]:
    match error:
        case Unauthorized():
            return {"www-authenticate": 'Bearer realm="oah"'}
        case Unavailable():
            return {"retry-after": str(max(1, math.ceil(error.retry_after.total_seconds())))}
        case LimitReached(retry_after=timedelta() as wait):
            return {"retry-after": str(max(1, math.ceil(wait.total_seconds())))}
        case LeaseError() | LimitReached():
            return {"retry-after": "1"}
        case _:
            return {}


def _validation_response(request: Request, error: RequestValidationError) -> Response:
    """Build a 422 response that lists invalid fields without echoing their values."""
    faults = [
        {"field": ".".join(map(shorten_name, fault["loc"])), "message": fault_message(fault)}
        for fault in error.errors()[:MAX_ERRORS]
    ]
    if isinstance(error.body, bytes):  # FastAPI leaves a body unparsed unless it is declared as JSON.
        hint = "add the header 'Content-Type: application/json'"
        return response(422, "invalid_request", "the request body was not sent as JSON", hint=hint, errors=faults)
    detail = summarize_faults(_body_type(request, error), error.errors()) if faults else "the request is malformed"
    return response(422, "invalid_request", detail, errors=faults)


def _body_type(request: Request, error: RequestValidationError) -> object:
    if isinstance(error, InvalidBody):
        return error.model
    field = getattr(request.scope.get("route"), "body_field", None)
    return field and field.field_info.annotation


def _drop_tracebacks(error: BaseException | None) -> None:
    """Remove the tracebacks of an error and of the errors in its context, to free the parsed request body at once.

    The frames refer to the body and to the error. Such a cycle lasts until a full garbage collection.
    """
    while error is not None:
        error.__traceback__ = None
        error = error.__context__


def install(app: FastAPI) -> None:
    """Register handlers that turn every exception into a problem response."""

    @app.exception_handler(OahError)
    async def _handle_oah_error(_: Request, error: OahError) -> Response:
        _drop_tracebacks(error)
        refusal = error_response(error)
        if isinstance(error, OverAllowance | AtCapacity):
            refusal.headers["connection"] = "close"  # An idle connection would keep its descriptor.
        return refusal

    @app.exception_handler(InvalidField)
    async def _invalid_field(_: Request, error: InvalidField) -> Response:
        _drop_tracebacks(error)
        faults = [{"field": f"body.{error.field}", "message": error.reason}]
        return response(422, error.code, f"body.{error.message}", errors=faults)

    @app.exception_handler(RequestValidationError)
    async def _invalid(request: Request, error: RequestValidationError) -> Response:
        _drop_tracebacks(error)
        return _validation_response(request, error)

    @app.exception_handler(HTTPException)
    async def _http(_: Request, error: HTTPException) -> Response:
        _drop_tracebacks(error)
        code = _CODE.get(error.status_code, "error")
        return response(error.status_code, code, str(error.detail), headers=error.headers)

    @app.exception_handler(Exception)
    async def _bug(_: Request, __: Exception) -> Response:
        return response(500, "broken", "internal server error; see the API log for details")

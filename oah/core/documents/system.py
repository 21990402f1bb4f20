"""Response documents for errors and health checks."""

from typing import Annotated, Literal, NotRequired, TypedDict


class FieldError(TypedDict):
    """One invalid part of a request."""

    field: Annotated[str, "Location, such as `body.input`."]
    message: Annotated[str, "Why the value is invalid."]


class Problem(TypedDict):
    """An error, as RFC 9457 problem details."""

    type: Annotated[str, "`urn:oah:problem:` followed by the code."]
    title: Annotated[str, "HTTP status text."]
    status: Annotated[int, "HTTP status code."]
    code: Annotated[str, "Stable error code."]
    detail: Annotated[str, "Human-readable explanation."]
    hint: NotRequired[Annotated[str, "Suggested fix."]]
    errors: NotRequired[Annotated[list[FieldError], "Invalid fields, with status 422."]]
    retry_after_seconds: NotRequired[Annotated[float, "Suggested delay for a rejected batch item."]]


class Health(TypedDict):
    """The liveness of an API process."""

    status: Annotated[Literal["ok", "stuck"], "`stuck` if the process should be restarted."]
    version: Annotated[str, "OAH version."]
    reasons: NotRequired[Annotated[list[str], "Why the process is stuck."]]


class Readiness(TypedDict):
    """Whether an API process can serve requests."""

    status: Annotated[Literal["ready", "not_ready"], "Overall result."]
    code: Annotated[str, "`ready` or `unavailable`."]
    detail: Annotated[str, "Summary of the failed checks."]
    draining: Annotated[bool, "Whether the process is shutting down."]
    checks: Annotated[dict[str, str], "`ok` or an error message for each dependency."]

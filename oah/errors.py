"""OAH's exceptions, grouped by how the caller should handle them.

Base classes, all derived from `OahError`:
    RequestError: Correct the request. Maps to HTTP 4xx and to exit code 2, 3 or 4.
    LeaseError: Stop and write nothing, because the lease or epoch is no longer valid.
    AgentError: Fail the run. The worker continues.
    Unavailable: Retry later, because a dependency is unavailable.
    Broken: Crash the component, because this is a bug.
"""

from datetime import timedelta


class OahError(Exception):
    """Base class for all OAH errors.

    Attributes:
        code: Stable, machine-readable error code.
        retryable: Whether the same call may succeed later.
        hint: Suggested fix for the user, if any.
        run_id: The run for which a client was waiting, if any.
    """

    code = "error"
    retryable = False
    run_id: str | None = None

    def __init__(self, message: str, *, code: str | None = None, hint: str | None = None) -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint
        if code is not None:
            self.code = code


class RequestError(OahError):
    """Base class for errors that the caller can correct."""

    code = "invalid_request"


class InvalidRequest(RequestError):
    """The input is malformed or invalid (HTTP 400 or 422)."""


class InvalidField(InvalidRequest):
    """One field of a request's body failed a check that comes after parsing (HTTP 422)."""

    def __init__(self, field: str, reason: str) -> None:
        super().__init__(f"{field}: {reason}")
        self.field = field
        self.reason = reason


class Unauthorized(RequestError):
    """The API key is missing, unknown or revoked (HTTP 401)."""

    code = "unauthorized"


class Forbidden(RequestError):
    """The API key lacks the required scope or access to the resource (HTTP 403)."""

    code = "forbidden"


class NotFound(RequestError):
    """The resource does not exist in the caller's workspace (HTTP 404)."""

    code = "not_found"


class Conflict(RequestError):
    """The resource's current state does not allow the request (HTTP 409)."""

    code = "conflict"


class PayloadTooLarge(RequestError):
    """The payload exceeds a size limit (HTTP 413)."""

    code = "payload_too_large"


class LimitReached(RequestError):
    """A queue, quota or rate limit was reached (HTTP 429). `retry_after` is the suggested delay, if known."""

    code = "queue_full"
    retryable = True

    def __init__(
        self,
        message: str,
        *,
        code: str | None = None,
        hint: str | None = None,
        retry_after: timedelta | None = None,
    ) -> None:
        super().__init__(message, code=code, hint=hint)
        self.retry_after = retry_after


class OverAllowance(LimitReached):
    """The workspace holds too many requests open in one API process. The request had no effect, and can be repeated."""

    code = "too_many_held_requests"


class LeaseError(OahError):
    """The caller no longer holds the lease, and must stop without writing."""

    code = "lease_lost"


class EpochMismatch(LeaseError):
    """The caller's epoch differs from the one in Redis and must be reloaded from SQL.

    This neither confirms nor revokes any lease.
    """

    code = "epoch_mismatch"
    retryable = True


class Rebuilding(LeaseError):
    """The shard is being rebuilt from SQL; nothing can be claimed yet."""

    code = "rebuilding"
    retryable = True


class AgentError(OahError):
    """The agent failed. The run fails and the worker continues."""

    code = "agent_error"


class RunFailed(AgentError):
    """A run that the caller required to complete did not. `code` is the run's error code."""

    run_id: str
    output: str | None


class Unavailable(OahError):
    """A dependency is unavailable. `retry_after` is the suggested delay before retrying."""

    code = "unavailable"
    retryable = True

    def __init__(
        self,
        message: str,
        *,
        code: str | None = None,
        hint: str | None = None,
        retry_after: timedelta = timedelta(seconds=1),
    ) -> None:
        super().__init__(message, code=code, hint=hint)
        self.retry_after = retry_after


class InDoubt(Unavailable):
    """The connection failed during COMMIT, so the result is unknown. Read the rows under their locks before acting."""

    code = "in_doubt"


class Backpressure(Unavailable):
    """Redis rejected a write because it is over maxmemory. The relay enqueues affected runs later."""

    code = "backpressure"


class AtCapacity(Unavailable):
    """The API process has no place for another held request. The request had no effect."""


class Broken(OahError):
    """A bug or corrupted state was detected. The component must crash."""

    code = "broken"

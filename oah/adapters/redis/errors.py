"""Translate Redis and redis-py errors into OAH errors."""

from __future__ import annotations

from redis import exceptions as foreign

from oah.errors import Backpressure, Broken, OahError, Unavailable

_UNAVAILABLE_CODES = {
    "READONLY": "connection",
    "LOADING": "loading",
    "BUSY": "other",
    "MISCONF": "other",
    "MASTERDOWN": "connection",
    "NOREPLICAS": "connection",
    "CLUSTERDOWN": "moved",
    "MOVED": "moved",
    "ASK": "moved",
    "TRYAGAIN": "moved",
    "NOAUTH": "connection",
    "NOPERM": "connection",
    "WRONGPASS": "connection",
    "UNBLOCKED": "other",
}
"""Error codes that are transient or need operator action, mapped to their metric labels."""
_STRIPPED_CODES = (  # subclasses come before their base classes
    (foreign.ReadOnlyError, "READONLY"),
    (foreign.OutOfMemoryError, "OOM"),
    (foreign.NoPermissionError, "NOPERM"),
    (foreign.MovedError, "MOVED"),
    (foreign.AskError, "ASK"),
    (foreign.TryAgainError, "TRYAGAIN"),
    (foreign.MasterDownError, "MASTERDOWN"),
    (foreign.ClusterDownError, "CLUSTERDOWN"),
)
_SCRIPT_REFUSALS = {
    "The user executing the script": "NOPERM",
    "ACL failure in script": "NOPERM",
    "non local key": "MOVED",
    "hash slot is being migrated": "TRYAGAIN",
    "while the cluster is down": "CLUSTERDOWN",
}
"""Phrases of errors that arise inside a script, where they have no code of their own."""


class UnsupportedServer(foreign.ConnectionError):
    """The server's version or mode does not fit. Raised while connecting, so that redis-py closes the socket."""


def classify_error(error: Exception) -> str:
    """Return the metric label for an error."""
    if isinstance(error, foreign.TimeoutError):
        return "timeout"
    if isinstance(error, foreign.BusyLoadingError):
        return "loading"
    if isinstance(error, foreign.OutOfMemoryError):
        return "backpressure"
    if isinstance(error, foreign.NoScriptError):
        return "noscript"
    if isinstance(error, foreign.ResponseError):
        return _UNAVAILABLE_CODES.get(get_error_code(error), "other")
    return "connection"


def get_error_code(error: Exception) -> str:
    """Return an error reply's code, restoring it where redis-py strips it for a dedicated exception class."""
    for kind, code in _STRIPPED_CODES:
        if isinstance(error, kind):
            return code
    for phrase, code in _SCRIPT_REFUSALS.items():
        if phrase in str(error):
            return code
    return str(error).split(" ", 1)[0].rstrip(":")


def is_wrong_type(answer: object) -> bool:
    """Return whether a reply is a WRONGTYPE error."""
    return isinstance(answer, foreign.ResponseError) and get_error_code(answer) == "WRONGTYPE"


def translate(error: Exception, *, address: str) -> OahError:
    """Map connection failures to `Unavailable`, OOM to `Backpressure` and script errors to `Broken`."""
    if isinstance(error, OahError):
        return error
    if isinstance(error, foreign.OutOfMemoryError):
        return Backpressure(
            "Redis is over maxmemory",
            hint="raise maxmemory or let the queue drain; the operation is retried automatically",
        )
    if isinstance(error, UnsupportedServer):
        return Unavailable(f"Redis at {address} {error}", code="redis_unsupported")
    if isinstance(error, foreign.AuthenticationError):
        return Unavailable(f"Redis at {address} rejected the credentials: {error}", code="redis_refused")
    if isinstance(error, foreign.TimeoutError):
        return Unavailable(f"Redis at {address} did not answer in time", code="redis_timeout")
    if isinstance(error, foreign.ResponseError):
        if (code := get_error_code(error)) in _UNAVAILABLE_CODES:
            return Unavailable(
                f"Redis at {address}: {code} {str(error).removeprefix(code).strip()}", code="redis_unwell"
            )
        return Broken(f"Redis at {address} returned an error: {error}")
    return Unavailable(f"Redis at {address} cannot be reached: {error}", code="redis_unreachable")

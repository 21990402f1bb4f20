"""Translate Redis and redis-py errors into OAH errors."""

import re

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
_MISSING_SCRIPT_SUPPORT = re.compile(
    r"command called from script|not allowed from script|undeclared key|unknown command .(eval|script)", re.IGNORECASE
)
_UNTRUSTED_CERTIFICATE = re.compile(r"self.signed certificate|unable to get local issuer")
_UNTRUSTED_CERTIFICATE_HINT = (
    "add ?ssl_ca_certs=FILE to the URL to trust the certificate, or ?ssl_cert_reqs=none to skip its check"
)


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


def is_cross_slot(answer: object) -> bool:
    """Return whether a reply refuses keys of different hash slots. Some proxies put `ERR` before the code."""
    return isinstance(answer, foreign.ClusterCrossSlotError) or (
        isinstance(answer, foreign.ResponseError) and get_error_code(answer) == "CROSSSLOT"
    )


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
        return _translate_reply(error, address)
    hint = _UNTRUSTED_CERTIFICATE_HINT if _UNTRUSTED_CERTIFICATE.search(str(error)) else None
    return Unavailable(f"Redis at {address} cannot be reached: {error}", code="redis_unreachable", hint=hint)


def _translate_reply(error: foreign.ResponseError, address: str) -> OahError:
    code = get_error_code(error)
    if code in _UNAVAILABLE_CODES:
        return Unavailable(f"Redis at {address}: {code} {str(error).removeprefix(code).strip()}", code="redis_unwell")
    if is_cross_slot(error):
        message = f"Redis at {address} spreads its keys over shards: use a redis+sharded:// or rediss+sharded:// URL"
        return Unavailable(message, code="redis_incompatible")
    if _MISSING_SCRIPT_SUPPORT.search(str(error)):
        return Unavailable(
            f"Redis at {address} cannot run OAH's scripts: {error}",
            code="redis_incompatible",
            hint="scripts must be able to call TIME and to use undeclared keys; see docs/reference/stores.md",
        )
    return Broken(f"Redis at {address} returned an error: {error}")

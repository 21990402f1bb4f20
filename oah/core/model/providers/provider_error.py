"""Error codes for failures of the model provider behind an agent program."""

import re
from dataclasses import dataclass
from enum import StrEnum


class ProviderError(StrEnum):
    """The `error.code` of a run whose model request failed."""

    AUTHENTICATION = "provider_authentication"
    RATE_LIMIT = "provider_rate_limit"
    QUOTA = "provider_quota"
    UNAVAILABLE = "provider_unavailable"
    CONTEXT_TOO_LONG = "provider_context_too_long"
    OTHER = "provider_error"


@dataclass(frozen=True, slots=True)
class ProviderFailure:
    """A failed model request, with the provider's own explanation."""

    kind: ProviderError
    message: str


_SEARCHED_CHARACTERS = 4096
_KIND_ERRORS = {
    "org_disabled_credential": ProviderError.AUTHENTICATION,
    "organization_on_hold": ProviderError.AUTHENTICATION,
    "usage_limit_reached": ProviderError.QUOTA,
}
"""Structured codes of providers and programs that say more than the status with which they come."""
_CONTEXT = re.compile(
    r"context ?(length|window)|(prompt|input|context) ([ia]s )?too (long|large)|input token count.{0,40}exceeds"
)
_QUOTA = re.compile(
    r"insufficient quota|credit balance|billing error|out of credits|usage ?limit|spend(ing)? limit"
    r"|hit your (\w+ ){0,2}limit|quota exceeded\. check your plan|daily (\w+ )?quota|per ?day|terminalquota"
    r"|(?<!thinking )(?<!token )(?<!retry )budget ?(has been )?exceeded|(exceeded|crossed) ?budget|insufficient credits"
)
_STOPPED = re.compile(r"content (filter|policy)|max output tokens")
_STATUS = re.compile(r"(?:^|(?:status|code|error|http)\W{0,4})([45]\d\d)(?![\w.]\d|\w)")
_STATUS_ERRORS = {
    401: ProviderError.AUTHENTICATION,
    402: ProviderError.QUOTA,
    403: ProviderError.AUTHENTICATION,
    408: ProviderError.UNAVAILABLE,
    413: ProviderError.CONTEXT_TOO_LONG,
    429: ProviderError.RATE_LIMIT,
    **dict.fromkeys(range(500, 600), ProviderError.UNAVAILABLE),
}
_PHRASES = {
    ProviderError.AUTHENTICATION: re.compile(
        r"authenticat|unauthori[sz]ed|forbidden|not logged in|(invalid|incorrect|missing) (x )?api key"
        r"|api key (is )?(not valid|invalid|missing|expired)"
    ),
    ProviderError.RATE_LIMIT: re.compile(
        r"rate ?limit|too many requests|resource exhausted|quota|cooling down|throttling"
    ),
    ProviderError.UNAVAILABLE: re.compile(
        r"overloaded|unavailable|server ?error|bad gateway|high demand|timed out|fetch failed|stream disconnected"
        r"|connection ?(error|refused|reset|failed)|(unable to|cannot|could not|failed to) connect"
        r"|at capacity|connection lost|econnrefused|econnreset|enotfound|serverexception"
    ),
}


def classify_provider_error(message: str, *, status: int | None = None, kind: str = "") -> ProviderError:
    """Classify a failure that the program reported. Never pass an ordinary reply.

    Args:
        message: The provider's or the program's error text.
        status: The HTTP status. If None, it is taken from the message where possible.
        kind: The structured codes of the provider or the program, such as `authentication_failed`, between spaces.
    """
    if known := next(filter(None, map(_KIND_ERRORS.get, kind.split())), None):
        return known
    text = _normalize(message) + " " + _normalize(kind)
    if _CONTEXT.search(text):
        return ProviderError.CONTEXT_TOO_LONG
    if _QUOTA.search(text.replace("not your usage limit", "")):  # Sent with status 429, but a retry does not help.
        return ProviderError.QUOTA
    if _STOPPED.search(text):  # Some programs call these a disconnected stream.
        return ProviderError.OTHER
    if status is None and (match := _STATUS.search(text)):
        status = int(match[1])
    by_phrase = (error for error, pattern in _PHRASES.items() if pattern.search(text))
    return _STATUS_ERRORS.get(status or 0) or next(by_phrase, ProviderError.OTHER)


def _normalize(text: str) -> str:
    return re.sub(r"[_-]", " ", text[:_SEARCHED_CHARACTERS].lower())

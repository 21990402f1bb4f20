"""Decide how long the proxy delays requests with an API key after the model provider has reported a rate limit."""

import re
from datetime import timedelta

from oah.core.model.providers.provider_error import ProviderError, ProviderFailure

MAX_WAIT = timedelta(hours=1)
"""A request that would wait longer than this in total gets the provider's response."""
_MAX_BACKOFF_SECONDS = 60
_MAX_FLOOR_SECONDS = 5
_NAMED_WAIT = re.compile(r"try again in (\d{1,6}(?:\.\d+)?) ?(m)?s", re.IGNORECASE)


def choose_wait(
    failure: ProviderFailure, stated: timedelta | None, *, refusals: int, waited: timedelta
) -> timedelta | None:
    """Return the time to wait, or None if waiting would not help.

    Args:
        failure: The provider's error. Inside a stream, only its message can name a time.
        stated: The time that the response's headers name, if any.
        refusals: Earlier refusals of the same request.
        waited: Time since the request arrived.
    """
    if failure.kind is not ProviderError.RATE_LIMIT or "request too large" in failure.message.lower():
        return None
    if stated is None and (named := _NAMED_WAIT.search(failure.message)):
        stated = timedelta(seconds=float(named[1]) / (1000 if named[2] else 1))
    growth = 2 ** min(refusals, 10)
    if stated is None:
        wait = timedelta(seconds=min(growth, _MAX_BACKOFF_SECONDS))
    else:  # The floor keeps a provider that always says "0" from causing a busy loop.
        wait = max(stated, timedelta(seconds=min(growth / 10, _MAX_FLOOR_SECONDS)))
    return wait if waited + wait <= MAX_WAIT else None

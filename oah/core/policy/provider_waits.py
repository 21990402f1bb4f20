"""Decide how long the proxy delays requests with an API key after the model provider has answered 429."""

from __future__ import annotations

from datetime import timedelta

from oah.core.model.provider_error import ProviderError, classify_provider_error

MAX_WAIT = timedelta(hours=1)
"""A request that would wait longer than this in total gets the provider's response."""
_MAX_BACKOFF_SECONDS = 60
_MAX_FLOOR_SECONDS = 5


def choose_wait(message: str, stated: timedelta | None, *, refusals: int, waited: timedelta) -> timedelta | None:
    """Return the time to wait, or None if waiting would not help.

    Args:
        message: The start of the response's body.
        stated: The time that the response's headers name, if any.
        refusals: Earlier 429 responses to the same request.
        waited: Time since the request arrived.
    """
    kind = classify_provider_error(message, status=429)
    if kind is not ProviderError.RATE_LIMIT or "request too large" in message.lower():
        return None
    growth = 2 ** min(refusals, 10)
    if stated is None:
        wait = timedelta(seconds=min(growth, _MAX_BACKOFF_SECONDS))
    else:  # The floor keeps a provider that always says "0" from causing a busy loop.
        wait = max(stated, timedelta(seconds=min(growth / 10, _MAX_FLOOR_SECONDS)))
    return wait if waited + wait <= MAX_WAIT else None

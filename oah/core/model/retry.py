"""Retry options for runs, profiles and the deployment.

The keys are `max_retries`, `initial_seconds`, `factor`, `max_seconds`, `jitter` and `on`. For each key, a run overrides
its profile, which overrides the deployment.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from oah.errors import InvalidRequest

MAX_RETRIES = 100
"""Upper limit for `max_retries`."""
MAX_RETRY_DELAY = timedelta(days=7)
"""Upper limit for `initial_seconds` and `max_seconds`."""
MAX_RETRY_CODES = 64
_CODE = re.compile(r"[a-z0-9][a-z0-9_.-]{0,63}\Z")

NON_RETRYABLE_CODES = frozenset(
    {
        "cancelled",
        "start_timeout",
        "deadline_exceeded",
        "unknown_agent",
        "agent_unkillable",
        "worker_lost",
        "host_lost",
    }
)
"""Error codes that are never retried, because the run must stop or because recovery handles them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryOptions:
    """Retry overrides. Fields left as None are inherited."""

    max_retries: int | None = None
    initial: timedelta | None = None
    factor: float | None = None
    maximum: timedelta | None = None
    jitter: float | None = None
    on: frozenset[str] | None = None
    """Error codes that are retried, instead of the default ones."""


NO_RETRY_OVERRIDES = RetryOptions()


def parse_retry_options(words: Mapping[str, Any]) -> RetryOptions:
    """Parse retry options from a request body or TOML table.

    Raises:
        InvalidRequest: If a key is unknown or its value is invalid.
    """
    unknown = sorted(set(words) - {"max_retries", "initial_seconds", "factor", "max_seconds", "jitter", "on"})
    if unknown:
        raise InvalidRequest(f"retry: unknown key {unknown[0]!r}")
    longest = MAX_RETRY_DELAY.total_seconds()
    return RetryOptions(
        max_retries=_parse_max_retries(words.get("max_retries")),
        initial=_to_timedelta(_parse_number(words, "initial_seconds", 0, longest)),
        factor=_parse_number(words, "factor", 1, 1_000),
        maximum=_to_timedelta(_parse_number(words, "max_seconds", 0, longest)),
        jitter=_parse_number(words, "jitter", 0, 1),
        on=_parse_codes(words.get("on")),
    )


def _parse_max_retries(value: Any) -> int | None:
    if value is None:
        return None
    if not isinstance(value, int) or isinstance(value, bool) or not 0 <= value <= MAX_RETRIES:
        raise InvalidRequest(f"max_retries must be 0 to {MAX_RETRIES}")
    return value


def _parse_number(words: Mapping[str, Any], key: str, least: float, most: float) -> float | None:
    value = words.get(key)
    if value is None:
        return None
    number = isinstance(value, int | float) and not isinstance(value, bool) and math.isfinite(value)
    if not number or not least <= value <= most:
        raise InvalidRequest(f"retry.{key} must be {least:g} to {most:g}")
    return float(value)


def _to_timedelta(seconds: float | None) -> timedelta | None:
    return None if seconds is None else timedelta(seconds=seconds)


def _parse_codes(value: Any) -> frozenset[str] | None:
    if value is None:
        return None
    if not isinstance(value, list | tuple) or len(value) > MAX_RETRY_CODES:
        raise InvalidRequest(f"retry.on must be a list of at most {MAX_RETRY_CODES} error codes")
    for code in value:
        if not isinstance(code, str) or not _CODE.match(code):
            raise InvalidRequest(f"retry.on: {str(code)[:80]!r} is no error code")
        if code in NON_RETRYABLE_CODES:
            raise InvalidRequest(f"retry.on: {code} is never retried")
    return frozenset(value)

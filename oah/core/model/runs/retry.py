"""Retry options for runs, profiles and the deployment.

The keys are `max_retries`, `initial_seconds`, `factor`, `max_seconds`, `jitter` and `on`. For each key, a run overrides
its profile, which overrides the deployment.
"""

from dataclasses import dataclass
from datetime import timedelta

MAX_RETRIES = 100
"""Upper limit for `max_retries`."""
MAX_RETRY_DELAY = timedelta(days=7)
"""Upper limit for `initial_seconds` and `max_seconds`."""
MAX_RETRY_CODES = 64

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

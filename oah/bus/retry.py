"""Define when a failed publish is retried."""

from dataclasses import dataclass
from datetime import timedelta

from oah.bus.dispatcher import DispatchRules
from oah.errors import InvalidRequest
from oah.runtime.loop import Backoff


@dataclass(frozen=True, slots=True, kw_only=True)
class RetryPolicy:
    """The delay doubles from `first_seconds` up to `max_seconds`. After `max_retries`, a message goes to the DLQ.

    `lease_seconds` is how long the work of a process that has died stays reserved. A `Caller` that is given a
    policy also spends its retries on an unreachable broker, unless `wait_for_broker` is set.
    """

    first_seconds: float = 0.1
    max_seconds: float = 60
    max_retries: int = 5
    lease_seconds: float = 10
    wait_for_broker: bool = False

    def __post_init__(self) -> None:
        for name in ("first_seconds", "max_seconds", "lease_seconds"):
            if not 0 < getattr(self, name) <= 86_400:
                raise InvalidRequest(f"{name} must be greater than 0 and at most 86400")
        if self.max_retries < 0:
            raise InvalidRequest("max_retries must not be negative")

    def to_rules(self) -> DispatchRules:
        """Build the dispatcher's rules."""
        backoff = Backoff(timedelta(seconds=self.first_seconds), timedelta(seconds=self.max_seconds))
        return DispatchRules(
            lease=timedelta(seconds=self.lease_seconds),
            max_retries=self.max_retries,
            delay=lambda failures: backoff.delay(failures=failures, chance=0),
        )

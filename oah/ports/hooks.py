"""Interface for calling hooks with a time limit. Failures are returned as results."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Protocol

from oah.core.model.runs.hook import Hook

EXCERPT_BYTES = 2_048
"""Number of bytes kept from the start of a hook's output."""


@dataclass(frozen=True, slots=True)
class HookResult:
    """Result of a hook call.

    `reason` is None on success. Otherwise it is `timeout`, `exit_status`, `not_started`, `interrupted`, `http_status`
    or an `HttpFault` value.
    """

    reason: str | None
    message: str
    duration: timedelta
    output: str = ""


class HookCaller(Protocol):
    """Thread-safe runner for command and HTTP hooks."""

    def call(self, hook: Hook, facts: Mapping[str, str], *, stop: Callable[[], bool] = lambda: False) -> HookResult:
        """Call a hook. Never raises.

        A command receives `facts` as upper-case environment variables, and a URL receives them as JSON. `stop` is
        polled several times a second and aborts the call when it returns True.
        """
        ...

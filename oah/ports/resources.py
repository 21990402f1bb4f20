"""Interface for measuring and limiting the processes of a worker's sessions."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Protocol

from oah.core.model.resources import ResourceLimits, SessionLoad
from oah.core.model.run import RunError


@dataclass(eq=False)
class AttemptMeter:
    """The use of one attempt so far, which the monitor updates. `violation` is set before it kills the processes."""

    limits: ResourceLimits
    cpu_seconds: float = 0.0
    peak_memory_bytes: int = 0
    violation: RunError | None = None


class ResourceMonitor(Protocol):
    """Thread-safe accounting by session."""

    def begin(self, session_id: str, limits: ResourceLimits) -> AttemptMeter:
        """Count the session's use from now on, until `end` or until the meter is dropped."""
        ...

    def end(self, session_id: str) -> None:
        """Update the session's meter for the last time. Its limits still apply to processes that stay."""

    def loads(self) -> Mapping[str, SessionLoad]:
        """Return the latest sample of each session that has processes."""
        ...


class NullResourceMonitor:
    """A monitor for workers whose agents have no processes."""

    def begin(self, session_id: str, limits: ResourceLimits) -> AttemptMeter:
        """Return a meter that stays empty."""
        return AttemptMeter(limits)

    def end(self, session_id: str) -> None:
        """Do nothing."""

    def loads(self) -> Mapping[str, SessionLoad]:
        """Return no sessions."""
        return {}

"""Interface for measuring and limiting the processes of a worker's sessions."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol

from oah.core.model.fleet.resources import ResourceLimits, SessionLoad
from oah.core.model.runs.run import RunError
from oah.core.policy.fleet.container_limits import Supply


@dataclass(eq=False)
class AttemptMeter:
    """The CPU time and peak memory of one attempt so far, which `ResourceMonitor` updates.

    The monitor sets `violation` before it kills the attempt's processes.
    """

    limits: ResourceLimits
    cpu_seconds: float = 0.0
    peak_memory_bytes: int = 0
    violation: RunError | None = None
    warnings: list[str] = field(default_factory=list)


class ResourceMonitor(Protocol):
    """Measures the resource usage of each session's processes, and enforces their limits. Thread-safe."""

    def begin(self, session_id: str, limits: ResourceLimits) -> AttemptMeter:
        """Measure the session's resource usage from now on, until `end` is called or the returned meter is dropped."""
        ...

    def end(self, session_id: str) -> None:
        """Update the session's meter for the last time. Its limits still apply to processes that stay."""

    def loads(self) -> Mapping[str, SessionLoad]:
        """Return the latest sample of each session that has processes."""
        ...

    def measure(self) -> Mapping[str, SessionLoad]:
        """Sample the sessions now, and return their loads."""
        ...

    def meters(self) -> Mapping[str, AttemptMeter]:
        """Return the meter of each session that has an attempt."""
        ...

    def kill(self, session_id: str, violation: RunError | None = None) -> None:
        """Begin to kill the session's processes. `violation` becomes the error of its attempt."""


class Container(Protocol):
    """The limits that a worker shares with all its sessions. A method returns None if no limit is known."""

    def memory(self) -> Supply | None: ...
    def processes(self) -> Supply | None: ...
    def disk(self) -> Supply | None: ...
    def count_oom_kills(self) -> int:
        """Return how many processes the kernel has killed for lack of memory."""
        ...

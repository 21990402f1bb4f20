"""The CPU, memory and processes that a session's process trees use, and limits on them."""

from dataclasses import dataclass, field

from oah.core.model.runs.run import RunError


@dataclass(frozen=True, slots=True)
class SessionLoad:
    """A session's current use of its worker."""

    memory_bytes: int
    processes: int
    threads: int = field(default=0, compare=False)
    """The threads of all processes. The registry does not carry this."""


@dataclass(frozen=True, slots=True)
class ResourceLimits:
    """Limits on all of a session's processes together. None means unlimited."""

    memory_bytes: int | None = None
    processes: int | None = None

    def within(self, other: ResourceLimits) -> ResourceLimits:
        """Return the lower value of each limit."""
        pairs = ((self.memory_bytes, other.memory_bytes), (self.processes, other.processes))
        return ResourceLimits(*(min(filter(None, pair), default=None) for pair in pairs))

    def find_violation(self, load: SessionLoad) -> RunError | None:
        """Return the error for a run whose session exceeds a limit."""
        if self.processes is not None and load.processes > self.processes:
            message = f"the session had {load.processes} processes, and its limit is {self.processes}"
            return RunError("process_limit", message)
        if self.memory_bytes is not None and load.memory_bytes > self.memory_bytes:
            used, limit = load.memory_bytes / 2**20, self.memory_bytes / 2**20
            return RunError("memory_limit", f"the session used {used:.1f} MiB, and its limit is {limit:.1f} MiB")
        return None


UNLIMITED = ResourceLimits()

"""Decide which session to stop when a worker's container runs out of memory, processes or disk space.

The worker keeps a *reserve* of each resource, large enough to notice steady growth before the kernel enforces the
limit. With less than twice the reserve free, the resource is *short*. With less than the reserve, it is *exhausted*.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

from oah.core.model.runs.run import RunError

_MIB = 2**20
TASK_RESERVE = 64

DISK_FULL_WARNING = "the worker's disk was full during this run, so commands may have failed or left incomplete files"
KERNEL_KILL_WARNING = (
    "the worker ran out of memory during this run, and the kernel killed a process, perhaps of this session"
)
KERNEL_KILL_ERROR = RunError(
    "memory_limit", "the worker ran out of memory, and the kernel killed the agent; this session used the most"
)
_DEATH_CODES = frozenset({"agent_exited", "agent_killed", "agent_lost", "provider_error"})
_KILLED_STATUS = 137


class Limited(StrEnum):
    """A resource that all sessions of a container share."""

    MEMORY = "memory"
    PROCESSES = "processes"
    DISK = "disk"


@dataclass(frozen=True, slots=True)
class Supply:
    """The free and total amount of a resource, in bytes or in processes and threads."""

    resource: Limited
    free: int
    total: int

    @property
    def reserve(self) -> int:
        """The amount that sessions may not use."""
        if self.resource is Limited.PROCESSES:
            return min(TASK_RESERVE, self.total // 8)
        if self.resource is Limited.MEMORY:
            return min(max(self.total // 32, 128 * _MIB), 256 * _MIB, self.total // 8)
        return min(max(self.total // 32, 128 * _MIB), 512 * _MIB, self.total // 4)

    @property
    def is_short(self) -> bool:
        """Whether the resource may soon be exhausted."""
        return self.free < 2 * self.reserve

    @property
    def is_exhausted(self) -> bool:
        """Whether the worker should kill its idle agents or, without any, stop a session."""
        return self.free < self.reserve


def choose_session_to_stop(supply: Supply, amounts: Mapping[str, int]) -> str | None:
    """Return the session with the largest amount, unless that is too small to have exhausted the resource."""
    largest = max(amounts, key=amounts.__getitem__, default=None)
    if largest is None or not supply.is_exhausted:
        return None
    return largest if amounts[largest] >= supply.reserve // 2 else None


def describe_stop(supply: Supply, used: int) -> RunError:
    """Return the error for the run of a stopped session, which had `used` of the resource."""
    if supply.resource is Limited.PROCESSES:
        limit = f"its worker was close to its limit of {supply.total} processes and threads"
        return RunError("process_limit", f"the session was stopped because {limit}; it had the most, {used}")
    if supply.resource is Limited.MEMORY:
        limit = f"its worker was close to its memory limit of {supply.total // _MIB} MiB"
        return RunError(
            "memory_limit", f"the session was stopped because {limit}; it used the most, {used // _MIB} MiB"
        )
    limit = f"its worker's disk had only {supply.free // _MIB} MiB left"
    return RunError("disk_limit", f"the session was stopped because {limit}; it grew the most, to {used // _MIB} MiB")


def may_be_kernel_kill(error_code: str | None, exit_code: int | None) -> bool:
    """Return whether SIGKILL can explain a failed turn. An ACP adapter reports its dead agent as a provider's error."""
    return error_code in _DEATH_CODES or exit_code == _KILLED_STATUS

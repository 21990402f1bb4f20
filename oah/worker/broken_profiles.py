"""Track the agent profiles whose programs can no longer start on a running worker."""

from collections.abc import Mapping
from dataclasses import dataclass

from oah.core.model.dispatch.breaker import WorkerFault
from oah.core.policy.dispatch.breaker import Withdrawal


@dataclass(frozen=True, slots=True, kw_only=True)
class BrokenProfile:
    """Why a profile's program cannot start, and which of its sessions the worker therefore leaves to other workers.

    The times are monotonic seconds.
    """

    fault: WorkerFault
    withdrawal: Withdrawal
    peer_seen_at: float
    next_check_at: float


class BrokenProfiles:
    """The agent profiles that can no longer start on this worker.

    Written only by `ProgramBreaker`. `entries` is replaced, never modified.
    """

    def __init__(self) -> None:
        self.entries: Mapping[str, BrokenProfile] = {}

    def get_withdrawal(self, profile: str) -> Withdrawal:
        """Return which of a profile's sessions the worker leaves to its peers."""
        entry = self.entries.get(profile)
        return Withdrawal.NONE if entry is None else entry.withdrawal

    @property
    def withdrawn(self) -> dict[str, str]:
        """The profiles for which the worker takes no new session, with the reason."""
        entries = self.entries.items()
        return {name: each.fault.reason for name, each in entries if each.withdrawal is not Withdrawal.NONE}

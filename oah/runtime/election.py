"""Mirror the result of an external leader election to the broker."""

import contextlib
from datetime import timedelta

from oah.errors import OahError
from oah.ports.election import Election


class MirroredElection:
    """An election whose winner also takes the lease in `mirror`, where `oah doctor` and the API read it.

    The mirror never affects the result. If it is unavailable, it delays a call by at most its own timeout. A dead
    leader's entry expires with its lease.
    """

    def __init__(self, election: Election, mirror: Election) -> None:
        self._election = election
        self._mirror = mirror

    def acquire_leadership(self, holder: str, *, lease: timedelta) -> bool:
        """Acquire or renew the lease and mirror it. Raises Unavailable only if the primary election does."""
        acquired = self._election.acquire_leadership(holder, lease=lease)
        if acquired:
            with contextlib.suppress(OahError):
                self._mirror.acquire_leadership(holder, lease=lease)
        return acquired

    def resign(self, holder: str) -> None:
        """Release both leases. Raises Unavailable only if the primary election does."""
        with contextlib.suppress(OahError):
            self._mirror.resign(holder)
        self._election.resign(holder)

    def leader(self) -> str | None:
        """Return the leader of the primary election."""
        return self._election.leader()

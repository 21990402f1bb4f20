"""Interface for leader election through an exclusive lease in Redis or Kubernetes."""

from datetime import timedelta
from typing import Protocol


class Election(Protocol):
    """Backend that stores the leader lease.

    Leadership lasts for `lease`, measured from just before the last successful acquire call. The backend must not grant
    the lease to another holder earlier, regardless of clock skew.
    """

    def acquire_leadership(self, holder: str, *, lease: timedelta) -> bool:
        """Acquire or renew the lease, and return whether `holder` has it. Raises Unavailable."""
        ...

    def resign(self, holder: str) -> None:
        """Release the lease if `holder` has it. Raises Unavailable."""
        ...

    def leader(self) -> str | None:
        """Return the current holder, or None if the lease is free or expired. Raises Unavailable."""
        ...

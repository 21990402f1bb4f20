"""Interface to a process's cached epoch ID.

An *epoch* is one generation of the data in Redis. A loss of that data starts a new epoch.
"""

from typing import Protocol

from oah.core.model.ids import EpochId
from oah.ports.broker.protocol import BrokerEpochs


class EpochSource(Protocol):
    """Caches the ID of the epoch, the current generation of the data in Redis.

    The ID is reloaded from SQL when Redis reports a mismatch.
    """

    def current(self) -> EpochId:
        """Return the epoch ID for broker calls. Raises Unavailable if none is cached and SQL is unavailable."""
        ...

    def refresh(self) -> EpochId:
        """Reload the epoch ID from SQL after an `EpochMismatch`. Raises Unavailable."""
        ...

    def refresh_for_renewal(self, through: BrokerEpochs) -> EpochId:
        """Reload the epoch ID, falling back to Redis if SQL is unavailable. Use it only for lease renewal."""
        ...

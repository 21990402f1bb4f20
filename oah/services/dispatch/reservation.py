"""Keep two deployments from using the same Redis keys.

They would share one leader lease and replace each other's epoch, which stops dispatch. Every process therefore reserves
the key prefix in the name of its SQL database before it starts work, and renews the reservation while it runs.
"""

import logging
from datetime import timedelta
from functools import cached_property

from oah.errors import Conflict, Unavailable
from oah.ports.broker.protocol import Broker
from oah.ports.clock import Clock
from oah.ports.store.protocol import RecoveryStore

log = logging.getLogger(__name__)

CODE = "redis_in_use"
HINT = "set OAH_REDIS__KEY_PREFIX to a name of its own, use another Redis database, or correct OAH_DATABASE_URL"


class PrefixReservation:
    """Acquires and renews the deployment's reservation for one process. It expires `ttl` after the last renewal."""

    def __init__(self, store: RecoveryStore, broker: Broker, clock: Clock, *, ttl: timedelta) -> None:
        self._store = store
        self._broker = broker
        self._clock = clock
        self._ttl = ttl
        self._held_since: float | None = None
        self._refused_since: float | None = None
        self._refusal: str | None = None

    def acquire(self) -> None:
        """Reserve the prefix at startup. If Redis is unavailable, return and leave that to a later `renew`.

        Raises:
            Unavailable: If another deployment has the prefix, but may have stopped. Retry until its reservation
                expires.
            Conflict: If the prefix has been refused for more than twice `ttl`, so the other deployment is running.
        """
        try:
            self.renew()
        except Unavailable as error:
            if self._refusal is not None:
                raise
            log.debug("the Redis key prefix is not reserved yet: %s", error)
        except Conflict:
            now = self._clock.monotonic()
            if self._refused_since is None:
                self._refused_since = now
            if now - self._refused_since <= 2 * self._ttl.total_seconds():
                self.check()
            raise

    def renew(self) -> None:
        """Extend the reservation. Raises `Conflict` if another deployment has it, or `Unavailable`."""
        now = self._clock.monotonic()
        since = now if self._held_since is None else self._held_since
        holder = self._broker.reserve(self._deployment, held=timedelta(seconds=now - since), ttl=self._ttl)
        if holder != self._deployment:
            self._refusal = describe_conflict(holder)
            raise Conflict(self._refusal, code=CODE, hint=HINT)
        self._held_since, self._refusal = since, None

    def check(self) -> None:
        """Raise `Unavailable` if the last attempt to reserve the prefix was refused."""
        if (refusal := self._refusal) is not None:
            raise Unavailable(refusal, code=CODE, hint=HINT)

    @cached_property
    def _deployment(self) -> str:
        return self._store.deployment_id()


def find_other_deployment(store: RecoveryStore, broker: Broker) -> str | None:
    """Describe another live deployment that uses the key prefix, if any, without changing Redis."""
    holder = broker.reserved_by()
    return None if holder is None or holder == store.deployment_id() else holder


def describe_conflict(holder: str) -> str:
    """Explain why this deployment cannot use Redis."""
    return f"this Redis database and key prefix are in use by a deployment with another SQL database ({holder})"

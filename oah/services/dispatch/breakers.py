"""Update the circuit breakers in SQL, and mark the sessions that they block as held in Redis.

An open breaker *holds* the sessions that depend on a failing model provider or git server, so their runs do not start.
A worker also checks the breakers when it starts a run. The leader does not wait for that check, because a blocked
session that stays in a ready queue counts as load and could make the autoscaler add workers.
"""

from collections.abc import Callable

from oah.core.model.ids import EpochId, SessionId
from oah.ports.store.dispatch.breakers import BreakerStore
from oah.services.dispatch.placement import SessionPlacement

BATCH_SIZE = 200


class AdvanceBreakers:
    """The leader's periodic task that updates the circuit breakers and the holds on their sessions.

    If a Redis update is lost, reconciliation repairs Redis from SQL.
    """

    def __init__(self, store: BreakerStore, places: SessionPlacement, *, is_enabled: bool) -> None:
        self._store = store
        self._places = places
        self._is_enabled = is_enabled
        self._cursor: SessionId | None = None

    def __call__(self, epoch: EpochId, progress: Callable[[], bool] = lambda: True) -> None:
        """Update the breakers' states, lift outdated holds, and apply open breakers to one page of queued sessions.

        `progress` is called before each batch of holds is lifted. If it returns False, the remaining holds wait for the
        next pass. Raises `Unavailable` or `EpochMismatch`.
        """
        if not self._store.is_in_use():
            return
        self._store.advance_breakers(is_enabled=self._is_enabled)
        while progress():
            lifted = self._store.lift_holds(limit=BATCH_SIZE)
            self._places.follow_holds(epoch, lifted)
            if len(lifted) < BATCH_SIZE:
                break
        held, self._cursor = self._store.hold_sessions(after=self._cursor, limit=BATCH_SIZE)
        self._places.follow_holds(epoch, held)
